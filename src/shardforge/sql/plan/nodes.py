"""The plan: what will be done, node by node.

A node says which columns its rows have (`columns`), how many there may be (`rows`), and in which order they come
(`order`, empty when in none). `execute.compiler` makes operators of it, `explain` text. A node that is a candidate for
the vector path will be replaced as a whole by one that names its inputs, which is why a node knows nothing of its
parent and all its expressions are over its inputs' columns.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, NamedTuple

from shardforge.sql.bind import tree
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.catalog.descriptors import ForeignKey, Index, Table
from shardforge.sql.catalog.inheritance import InheritanceMap
from shardforge.sql.catalog.partitioning import PartitionMap
from shardforge.sql.catalog.relations import VirtualTable


class Ordering(NamedTuple):
    """Rows come by this column."""

    column: ColumnId
    descending: bool
    nulls_first: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Node:
    """A node of a plan."""

    columns: tuple[ColumnId, ...]
    rows: float
    order: tuple[Ordering, ...] = ()


# ---------------------------------------------------------------- access to tables


class Match(NamedTuple):
    """A key column equals a value, or (`many`) one of the elements of an array."""

    expression: Expression
    many: bool = False


class Bound(NamedTuple):
    """One end of a range."""

    expression: Expression
    inclusive: bool
    of_right: bool = False
    """See `Limit`."""


class Search(NamedTuple):
    """A question to a column of an inverted index: `function` of an operator, whose other operand is `value`."""

    column: int
    term_class: str
    type_oid: int
    function: str
    place: int
    value: Expression
    condition: Expression


@dataclass(frozen=True, slots=True)
class Access:
    """Which part of which index is read: its first columns equal `equal`, the next one lies between the bounds.

    `point`: each combination of values is one key. `shard`: the shard key's values, where known. `merged`: the spans of
    a hash index are merged, so that rows come in index order. `conditions` are what the access takes care of.
    """

    index: Index
    equal: tuple[Match, ...] = ()
    low: Bound | None = None
    high: Bound | None = None
    shard: tuple[Expression, ...] | None = None
    point: bool = False
    merged: bool = False
    reverse: bool = False
    conditions: tuple[Expression, ...] = ()
    spans: int = 1
    """Seeks that it takes."""
    gradual: bool = False
    """Whether only the first rows will probably be taken: few are read at first."""
    searches: tuple[Search, ...] = ()
    """Of an inverted index, instead of values and bounds."""

    @property
    def whole(self) -> bool:
        """Whether everything is read."""
        return not self.equal and self.low is None and self.high is None and not self.searches


@dataclass(frozen=True, slots=True, kw_only=True)
class TableScan(Node):
    """Rows of a table; `attnums` say what its columns are. Values in the access are over enclosing columns."""

    table: Table
    alias: str
    attnums: tuple[int, ...]
    access: Access
    condition: Expression | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class NearestScan(Node):
    """Rows of a table among which are the first of a sort by distance.

    `scan` reads all of it. `index` keeps it by its points, and `distance` is that of a row's point from `around`. `top`
    is how many rows the sort wants.
    """

    scan: TableScan
    index: Index
    distance: Expression
    around: Expression
    top: tuple[Expression | None, Expression | None]


@dataclass(frozen=True, slots=True, kw_only=True)
class VectorScan(Node):
    """The rows of `scan` that the NearestVectors above asks for: those that `index` has proposed, or all.

    `condition` is all that `scan` asks of a row, by its access too. `distance` is what the index orders rows by.
    """

    scan: TableScan
    index: Index
    condition: Expression | None
    distance: Expression


@dataclass(frozen=True, slots=True, kw_only=True)
class NearestVectors(Node):
    """Rows of the input among which are the first `top` of a sort by the distance of `vector` from `around`.

    `indexed` is the VectorScan in the input, if it has one. The input then runs once for each set of proposed rows.
    `within` are conditions over the column DISTANCE: once one is false, no row at a greater distance passes.
    """

    input: Node
    metric: str
    vector: Expression
    around: Expression
    top: tuple[Expression | None, Expression | None]
    indexed: VectorScan | None = None
    within: tuple[Expression, ...] = ()


DISTANCE = ColumnId(-1)
"""See `NearestVectors.within`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class VirtualTableScan(Node):
    """Rows of a catalog table; `positions` are its columns'."""

    relation: str
    alias: str
    table: VirtualTable
    positions: tuple[int, ...]
    asked: Expression | None = None
    """What is checked above it: it may tell which rows are needed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ValuesScan(Node):
    """VALUES, or one empty row."""

    lists: tuple[tuple[Expression, ...], ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class FunctionScan(Node):
    """Set-returning functions side by side."""

    functions: tuple[Expression, ...]
    widths: tuple[int, ...]
    ordinality: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class CteScan(Node):
    """Rows of a CTE, or of the working table of a recursive one; `positions` are offsets in its rows."""

    name: int
    label: str
    positions: tuple[int, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class GivenRows(Node):
    """Rows that the operator above already has (RETURNING with subqueries)."""


# ---------------------------------------------------------------- rows one by one


@dataclass(frozen=True, slots=True, kw_only=True)
class Filter(Node):
    """Rows for which the condition is true."""

    input: Node
    condition: Expression


@dataclass(frozen=True, slots=True, kw_only=True)
class Project(Node):
    """The outputs, computed."""

    input: Node
    outputs: tuple[Expression, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class ProjectSet(Node):
    """The outputs, of which some are set-returning functions."""

    input: Node
    outputs: tuple[Expression, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Apply(Node):
    """A column more: a subquery's value for each row. `outer` are the columns that the subquery takes."""

    input: Node
    plan: Node
    kind: str
    test: Expression | None
    outer: tuple[ColumnId, ...]
    lazy: bool
    element_type: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Materialize(Node):
    """Keeps the input's rows the first time, and gives them again each further time."""

    input: Node


@dataclass(frozen=True, slots=True, kw_only=True)
class LockRows(Node):
    """Locks each row's keys before passing it on."""

    input: Node
    keys: tuple[ColumnId, ...]
    tables: tuple[str, ...]
    strength: int
    policy: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Limit(Node):
    """LIMIT and OFFSET."""

    input: Node
    limit: Expression | None
    offset: Expression | None
    ties: tuple[tree.SortKey, ...] = ()


# ---------------------------------------------------------------- joins


@dataclass(frozen=True, slots=True, kw_only=True)
class HashJoin(Node):
    """inner, left, full, semi or anti join by equal keys: the right side is kept in a hash table."""

    kind: str
    left: Node
    right: Node
    left_keys: tuple[Expression, ...]
    right_keys: tuple[Expression, ...]
    condition: Expression | None


@dataclass(frozen=True, slots=True, kw_only=True)
class NestedLoop(Node):
    """Any join by any condition. With `lateral` the right side is run for each row of the left."""

    kind: str
    left: Node
    right: Node
    condition: Expression | None
    lateral: tuple[ColumnId, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class IndexJoin(Node):
    """inner, left, semi or anti join by look-ups in an index: `scan.access` is over the left's columns."""

    kind: str
    left: Node
    scan: TableScan
    condition: Expression | None


# ---------------------------------------------------------------- many rows at once


@dataclass(frozen=True, slots=True, kw_only=True)
class Aggregate(Node):
    """Grouping and aggregates, by hashing."""

    input: Node
    keys: tuple[Expression, ...]
    calls: tuple[tree.AggregateCall, ...]
    sets: tuple[tuple[int, ...], ...] | None
    grouping: tuple[tuple[int, ...], ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Window(Node):
    """Window functions over one partitioning and order."""

    input: Node
    partition_by: tuple[Expression, ...]
    order_by: tuple[tree.SortKey, ...]
    frame: tree.Frame
    calls: tuple[tree.WindowCall, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Sort(Node):
    """ORDER BY; `top` is set when no more than that many rows are wanted."""

    input: Node
    keys: tuple[tree.SortKey, ...]
    top: tuple[Expression | None, Expression | None] | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Distinct(Node):
    """The first row of each distinct key (all columns when there is none)."""

    input: Node
    on: tuple[Expression, ...]
    types: tuple[int, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Append(Node):
    """One input after the other, columns by position."""

    inputs: tuple[Node, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class SetOperation(Node):
    """UNION DISTINCT, INTERSECT and EXCEPT [ALL]."""

    op: str
    all: bool
    left: Node
    right: Node
    types: tuple[int, ...]


class CtePlan(NamedTuple):
    """One WITH query: its plan, or the base and the step of a recursive one."""

    name: int
    label: str
    plan: Node
    step: Node | None = None
    union_all: bool = False
    types: tuple[int, ...] = ()
    modifies: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class With(Node):
    """CTEs, each kept as rows, and the query that uses them."""

    ctes: tuple[CtePlan, ...]
    body: Node


# ---------------------------------------------------------------- changes


@dataclass(frozen=True, slots=True)
class Referenced:
    """A foreign key of a changed table, and the index of the other table that has the keys."""

    key: ForeignKey
    target: Table
    index: Index
    parts: ReferencedParts | None = None
    """Where the target is partitioned."""


@dataclass(frozen=True, slots=True)
class ReferencedParts:
    """The partitions of a referenced table, by the values at `places` among the foreign key's columns."""

    map: PartitionMap
    places: tuple[int, ...]
    partitions: dict[int, Referenced]


@dataclass(frozen=True, slots=True)
class Referencing:
    """A foreign key of another table to a changed one.

    `change` is how that table is changed by the key's actions, with its partitions. A key to a partitioned table is one
    to each partition.
    """

    key: ForeignKey
    change: TableChange
    referenced: Referenced
    """What the key refers to: the whole table of a partition."""


@dataclass(frozen=True, slots=True)
class Membership:
    """A partition, `name` in `map`, whose rows belong there by the values of `key`, expressions over attnums."""

    map: PartitionMap
    name: int
    key: tuple[Expression, ...]


@dataclass(frozen=True, slots=True)
class Partitions:
    """Where the rows of a partitioned table go, by the values of `key`, expressions over attnums.

    Also where those of a table and its descendants are.
    """

    map: PartitionMap | InheritanceMap
    key: tuple[Expression, ...]
    changes: dict[int, TableChange]
    """Of each partition, by its oid."""
    attnums: dict[int, dict[int, int]]
    """Of each partition's columns, by those of the table."""


@dataclass(frozen=True, slots=True)
class TableChange:
    """What changing a table's rows takes, expressions over column ids `row` (attnum -> id)."""

    table: Table
    schema: str
    row: dict[int, ColumnId]
    generated: tuple[tuple[int, Expression], ...]
    checks: tuple[tuple[str, Expression], ...]
    index_expressions: dict[int, tuple[Expression | None, ...]]
    index_predicates: dict[int, Expression]
    references: tuple[Referenced, ...]
    referencing: list[Referencing] = field(compare=False, repr=False)
    """Filled after all tables of a cycle are known. Nothing that compares or walks a plan follows it."""
    defaults: dict[int, Expression]
    domains: tuple[tuple[int, Expression], ...]
    """(attnum, its value as one of the domain) of each column that is of a domain."""
    within: tuple[Membership, ...] = ()
    """Of a partition, at each level."""
    partitions: Partitions | None = None
    secured: bool = False
    """Whether policies hide some rows from who changes them."""


@dataclass(frozen=True, slots=True)
class RowValues:
    """Expressions over rows that a change has at hand. With subqueries, `plan` computes them over GivenRows."""

    expressions: tuple[Expression, ...]
    given: tuple[ColumnId, ...] = ()
    plan: Node | None = None


@dataclass(frozen=True, slots=True)
class RowTests:
    """What policies or check options ask of rows, and the values of their conditions."""

    tests: tuple[tree.RowTest, ...]
    values: RowValues


@dataclass(frozen=True, slots=True, kw_only=True)
class Insert(Node):
    """INSERT; `returning` is a plan over GivenRows when it has subqueries."""

    statement: tree.Insert
    source: Node
    change: TableChange
    returning: Node | None
    given: tuple[ColumnId, ...] = ()
    where: RowValues | None = None
    assigned: RowValues | None = None
    """The condition and the values of ON CONFLICT DO UPDATE, over the existing row beside the proposed one."""
    tests: RowTests | None = None
    options: RowTests | None = None
    met: RowTests | None = None
    """Of the row that ON CONFLICT DO UPDATE has met."""
    updated: RowTests | None = None
    """Of what it makes of that row."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Update(Node):
    """UPDATE."""

    statement: tree.Update
    source: Node
    change: TableChange
    returning: Node | None
    given: tuple[ColumnId, ...] = ()
    tests: RowTests | None = None
    options: RowTests | None = None
    met: RowTests | None = None
    """Of the rows as they were, for MERGE."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Delete(Node):
    """DELETE."""

    statement: tree.Delete
    source: Node
    change: TableChange
    returning: Node | None
    given: tuple[ColumnId, ...] = ()
    met: RowTests | None = None
    """As for `Update`."""


Modification = Insert | Update | Delete


@dataclass(frozen=True, slots=True, kw_only=True)
class Merge(Node):
    """MERGE: see `tree.Merge`."""

    merged: CtePlan
    changes: tuple[Modification, ...]
    key: ColumnId
    which: ColumnId
    places: tuple[int, ...]
    changing: tuple[int, ...]


def all_below(node: Node) -> list[Node]:
    """The node and all below it."""
    found = [node]
    for one in found:
        found += children(one)
    return found


def children(node: Any) -> tuple[Node, ...]:
    """The nodes right below, in the order of EXPLAIN."""
    match node:
        case Apply(input=inner, plan=plan):
            return (inner, plan)
        case HashJoin(left=left, right=right) | NestedLoop(left=left, right=right):
            return (left, right)
        case SetOperation(left=left, right=right):
            return (left, right)
        case IndexJoin(left=left, scan=scan):
            return (left, scan)
        case Append(inputs=inputs):
            return inputs
        case NearestScan(scan=scan) | VectorScan(scan=scan):
            return (scan,)
        case With(ctes=ctes, body=body):
            plans = [plan for cte in ctes for plan in (cte.plan, cte.step) if plan is not None]
            return (*plans, body)
        case Insert(source=source) | Update(source=source) | Delete(source=source):
            return (source,)
        case Merge(merged=merged, changes=changes):
            return (merged.plan, *changes)
    below: Node | None = getattr(node, "input", None)
    return () if below is None else (below,)
