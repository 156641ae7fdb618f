"""The plan: what will be done, node by node.

A node says which columns its rows have, how many rows there may be, and what they cost. `execute.compiler` makes
operators of it, `explain` text. A node knows nothing of its parent, and its expressions are over its inputs' columns.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from shardforge.sql.bind import tree
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.bind.tree.node import plan_node, tree_node
from shardforge.sql.catalog.descriptors import Index, Table
from shardforge.sql.catalog.relations import VirtualTable
from shardforge.sql.plan.accesses import Access, Count
from shardforge.sql.plan.table_changes import TableChange
from shardforge.sql.types.collation.values import Order

type Top = tuple[Expression | None, Expression | None]
"""The LIMIT and the OFFSET above a sort."""


@plan_node
class Node:
    """A node of a plan."""

    columns: tuple[ColumnId, ...]
    rows: float
    order: int = 0
    """Its rows come by so many of the first keys that the node above has asked for."""
    startup: float = 0.0
    """The cost until its first row, in the unit of `costs`."""
    cost: float = 0.0
    """The cost of all rows."""
    cleared: tuple[int, ...] = ()
    """The numbers of the security barriers that its rows have passed (`barriers.cleared`)."""


# ---------------------------------------------------------------- access to tables


@plan_node
class TableScan(Node):
    """Rows of a table; `attnums` say what its columns are. Values in the access are over enclosing columns."""

    table: Table
    alias: str
    attnums: tuple[int, ...]
    access: Access
    condition: Expression | None = None
    index_only: bool = False
    """Whether its columns are read from the keys of the index's entries, and no row is fetched."""
    ordered: bool = False
    """Whether anything above relies on the order of its keys."""
    advice: tuple[str, ...] = ()
    """The keys of an index that would spare it most of its rows."""


class Rival(NamedTuple):
    """Another access for the rows of a scan, and the plan that gives them by it, in the scan's order."""

    access: Access
    plan: Node
    pace: float
    """It takes over when it has no more than so many entries for each row that the scan has read."""


@plan_node
class Race(Node):
    """The rows of `scan`, until a rival turns out to have few entries beside those that the scan has read: then the
    rest by that one. `key` is the column of the rows' keys."""

    scan: TableScan
    rivals: tuple[Rival, ...]
    key: ColumnId
    counts_first: bool
    """Whether the rivals' entries are counted before the scan begins."""
    expected: int
    """The estimate of the first rival's entries, if that rival is thought to be cheaper than the scan; else 0."""


@plan_node
class NearestScan(Node):
    """Rows of a table among which are the first of a sort by distance.

    `scan` reads all of it. `index` keeps it by the points or the trigrams of its column `place`, and `distance` is that
    of a row from `around`. `top` is how many rows the sort wants.
    """

    scan: TableScan
    index: Index
    place: int
    distance: Expression
    around: Expression
    top: tuple[Expression | None, Expression | None]


@plan_node
class VectorScan(Node):
    """The rows of `scan` that the NearestVectors above asks for: those that `index` has proposed, or all.

    `condition` is all that `scan` asks of a row, by its access too. `distance` is what the index orders rows by.
    """

    scan: TableScan
    index: Index
    condition: Expression | None
    distance: Expression
    race: Race | None = None
    """The race that `scan` begins, if it has rivals."""


@plan_node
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


@plan_node
class VirtualTableScan(Node):
    """Rows of a catalog table; `positions` are its columns'."""

    relation: str
    alias: str
    table: VirtualTable
    positions: tuple[int, ...]
    asked: Expression | None = None
    """What is checked above it: it may tell which rows are needed."""


@plan_node
class ValuesScan(Node):
    """VALUES, or one empty row."""

    lists: tuple[tuple[Expression, ...], ...]


@plan_node
class FunctionScan(Node):
    """Set-returning functions side by side."""

    functions: tuple[Expression, ...]
    widths: tuple[int, ...]
    ordinality: bool


@plan_node
class CteScan(Node):
    """Rows of a CTE, or of the working table of a recursive one; `positions` are offsets in its rows."""

    name: int
    label: str
    positions: tuple[int, ...]


@plan_node
class GivenRows(Node):
    """Rows that the operator above already has (RETURNING with subqueries)."""


# ---------------------------------------------------------------- rows one by one


@plan_node
class Filter(Node):
    """Rows for which the condition is true."""

    input: Node
    condition: Expression


@plan_node
class Project(Node):
    """The outputs, computed."""

    input: Node
    outputs: tuple[Expression, ...]


@plan_node
class ProjectSet(Node):
    """The outputs, of which some are set-returning functions."""

    input: Node
    outputs: tuple[Expression, ...]


@plan_node
class Apply(Node):
    """A column more: a subquery's value for each row. `outer` are the columns that the subquery takes.

    See `logical.Apply` for `lazy` and `reached`. `pure`: its result for the same outer values may be used again.
    """

    input: Node
    plan: Node
    kind: str
    test: Expression | None
    outer: tuple[ColumnId, ...]
    lazy: bool
    reached: Expression | None
    pure: bool
    element_type: int = 0


@plan_node
class Parameter(Node):
    """The input's rows. `value` is a lazy Apply over one row, whose column is an outer one for the input."""

    input: Node
    value: Node


@plan_node
class Branch(Node):
    """One of two plans for the same rows, by a condition that no row decides."""

    guard: Expression
    then: Node
    otherwise: Node


@plan_node
class Choice(Node):
    """The first rows of an order, by whichever of two plans gets there. They take turns, each time with a larger
    budget of rows to read; `budget` is the first. `sorting` is the number of the plan that serves without a LIMIT."""

    plans: tuple[Node, Node]
    sorting: int
    top: Top
    budget: int


@plan_node
class Lead(Node):
    """A join, by the plan whose count is the least share of its `most`. The first plan serves if all are more."""

    plans: tuple[Node, ...]
    counts: tuple[Count, ...]


@plan_node
class Materialize(Node):
    """Keeps the input's rows the first time, and gives them again each further time."""

    input: Node


@plan_node
class KeptKeys(Node):
    """One row without columns, if a row of the input has `keys` that equal the values `sought`.

    These are over outer columns. The input uses none, so its keys are kept for the next outer row.
    """

    input: Node
    keys: tuple[Expression, ...]
    sought: tuple[Expression, ...]
    at_once: bool
    """Whether the input is read whole for the first outer row. Else it is read only as far as needed."""


@plan_node
class LockRows(Node):
    """Locks each row's keys before passing it on."""

    input: Node
    keys: tuple[ColumnId, ...]
    tables: tuple[Table, ...]
    strength: int
    policy: str


@plan_node
class Limit(Node):
    """LIMIT and OFFSET."""

    input: Node
    limit: Expression | None
    offset: Expression | None
    ties: tuple[tree.SortKey, ...] = ()


# ---------------------------------------------------------------- joins


@plan_node
class HashJoin(Node):
    """inner, left, full, semi or anti join by equal keys: the right side is kept in a hash table."""

    kind: str
    left: Node
    right: Node
    left_keys: tuple[Expression, ...]
    right_keys: tuple[Expression, ...]
    condition: Expression | None
    left_first: bool = False
    """Whether the right side is read only after the left one has given a row."""


@plan_node
class NestedLoop(Node):
    """Any join by any condition. With `lateral` the right side is run for each row of the left."""

    kind: str
    left: Node
    right: Node
    condition: Expression | None
    lateral: tuple[ColumnId, ...] = ()
    left_first: bool = False
    """As for `HashJoin`."""


class Hashed(NamedTuple):
    """The hash join that takes the rest of the left rows when more than `after` have been looked up.

    It takes them sooner if one of the `counted` accesses of its table has at most `pace` entries for each left row.
    It takes them later if `unmeasured` has too many: that reads a whole table whose size is only a guess.
    """

    after: int
    right: Node
    left_keys: tuple[Expression, ...]
    right_keys: tuple[Expression, ...]
    condition: Expression | None
    counted: tuple[Access, ...]
    pace: float
    unmeasured: Access | None


@plan_node
class IndexJoin(Node):
    """inner, left, semi or anti join by look-ups in an index: `scan.access` is over the left's columns."""

    kind: str
    left: Node
    scan: TableScan
    condition: Expression | None
    hashed: Hashed | None = None


# ---------------------------------------------------------------- many rows at once


@plan_node
class Aggregate(Node):
    """Grouping and aggregates, by hashing."""

    input: Node
    keys: tuple[Expression, ...]
    calls: tuple[tree.AggregateCall, ...]
    sets: tuple[tuple[int, ...], ...] | None
    grouping: tuple[tuple[int, ...], ...]
    presorted: tuple[Expression, ...] = ()
    """The keys by which the input comes: groups go out whenever these change."""
    carried: tuple[Expression, ...] = ()
    """Values that the keys determine. Their columns follow those of the keys."""


class LastRank(NamedTuple):
    """No row is needed once the window's call with this number has given more than `bound`."""

    call: int
    bound: Expression


class Streaming(NamedTuple):
    """The order in which a window's rows come. `early`: it may give a partition's first rows before its last came."""

    keys: tuple[tree.SortKey, ...]
    early: bool
    last: LastRank | None


@plan_node
class Window(Node):
    """Window functions over one partitioning and order."""

    input: Node
    partition_by: tuple[Expression, ...]
    order_by: tuple[tree.SortKey, ...]
    frame: tree.Frame
    calls: tuple[tree.WindowCall, ...]
    streaming: Streaming | None = None
    """None: it sorts all rows itself."""


@plan_node
class Sort(Node):
    """ORDER BY; `top` is set when no more than that many rows are wanted."""

    input: Node
    keys: tuple[tree.SortKey, ...]
    top: Top | None = None


@plan_node
class TieSort(Node):
    """ORDER BY of rows that come by its first keys already: only the rows that are equal in these are sorted."""

    input: Node
    keys: tuple[tree.SortKey, ...]
    presorted: int


@plan_node
class Distinct(Node):
    """The first row of each distinct key (all columns when there is none)."""

    input: Node
    on: tuple[Expression, ...]
    types: tuple[int, ...] = ()


@plan_node
class Append(Node):
    """One input after the other, columns by position. With `keys`, inputs in that order are merged."""

    inputs: tuple[Node, ...]
    keys: tuple[tree.SortKey, ...] = ()


@plan_node
class SetOperation(Node):
    """UNION DISTINCT, INTERSECT and EXCEPT [ALL]."""

    op: str
    all: bool
    left: Node
    right: Node
    types: tuple[int, ...]
    orders: tuple[Order, ...] = ()


class CtePlan(NamedTuple):
    """One WITH query: its plan, or the base and the step of a recursive one."""

    name: int
    label: str
    plan: Node
    step: Node | None = None
    union_all: bool = False
    types: tuple[int, ...] = ()
    modifies: bool = False
    orders: tuple[Order, ...] = ()


@plan_node
class With(Node):
    """CTEs, each kept as rows, and the query that uses them."""

    ctes: tuple[CtePlan, ...]
    body: Node


# ---------------------------------------------------------------- changes


@tree_node
class RowValues:
    """Expressions over rows that a change has at hand. With subqueries, `plan` computes them over GivenRows."""

    expressions: tuple[Expression, ...]
    given: tuple[ColumnId, ...] = ()
    plan: Node | None = None


@tree_node
class RowTests:
    """What policies or check options ask of rows, and the values of their conditions."""

    tests: tuple[tree.RowTest, ...]
    values: RowValues


@plan_node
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
    visible: RowTests | None = None
    met: RowTests | None = None
    """Of the row that ON CONFLICT DO UPDATE has met, before its condition and after it."""
    updated: RowTests | None = None
    """Of what it makes of that row."""


@plan_node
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


@plan_node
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


@plan_node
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
        case TableScan():
            return ()
        case Project() | Limit() | Sort():
            return (node.input,)
        case Apply(input=inner, plan=plan):
            return (inner, plan)
        case HashJoin(left=left, right=right) | NestedLoop(left=left, right=right):
            return (left, right)
        case SetOperation(left=left, right=right):
            return (left, right)
        case IndexJoin(left=left, scan=scan, hashed=hashed):
            return (left, scan) if hashed is None else (left, scan, hashed.right)
        case Parameter(input=inner, value=value):
            return (inner, value)
        case Branch(then=then, otherwise=otherwise):
            return (then, otherwise)
        case Race(scan=scan, rivals=rivals):
            return (scan, *(rival.plan for rival in rivals))
        case Append(inputs=inputs) | Choice(plans=inputs) | Lead(plans=inputs):
            return inputs
        case NearestScan(scan=scan):
            return (scan,)
        case VectorScan(scan=scan, race=race):
            return (race or scan,)
        case With(ctes=ctes, body=body):
            plans = [plan for cte in ctes for plan in (cte.plan, cte.step) if plan is not None]
            return (*plans, body)
        case Insert(source=source) | Update(source=source) | Delete(source=source):
            return (source,)
        case Merge(merged=merged, changes=changes):
            return (merged.plan, *changes)
    below: Node | None = getattr(node, "input", None)
    return () if below is None else (below,)
