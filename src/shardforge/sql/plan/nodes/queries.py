"""Defines the plan nodes that read, join, group and sort rows."""

from __future__ import annotations

from dataclasses import field
from typing import NamedTuple

from shardforge.sql.bind import tree
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.bind.tree.node import plan_node
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.relations import VirtualTable
from shardforge.sql.plan.accesses import Access, Advice, CommonValues, Count, Search
from shardforge.sql.types.collation.values import Order

type Top = tuple[Expression | None, Expression | None]
"""The LIMIT and the OFFSET above a sort."""


@plan_node
class Node:
    """A node of a plan."""

    columns: tuple[ColumnId, ...]
    rows: float
    order: int = 0
    """The number of leading keys of the parent's requested order by which the rows are sorted."""
    startup: float = 0.0
    """The cost of producing the first row, in the unit of `costs`."""
    cost: float = 0.0
    """The cost of producing all rows."""
    cleared: tuple[int, ...] = ()
    """The numbers of the security barriers that its rows have passed (`barriers.cleared`)."""


# ---------------------------------------------------------------- access to tables


@plan_node
class TableScan(Node):
    """Reads the columns `attnums` of a table. Values in `access` may refer to outer columns."""

    table: Table
    alias: str
    attnums: tuple[int, ...]
    access: Access
    condition: Expression | None = None
    index_only: bool = False
    """Whether the columns are decoded from index keys, so that no row is fetched."""
    ordered: bool = False
    """Whether a node above relies on the key order."""
    advice: tuple[Advice, ...] = field(default=(), compare=False)
    """Indexes that might avoid reading most of the rows. Tree walks skip them, because nothing evaluates them."""
    origin: tuple[tree.Scan, tuple[Expression, ...]] = field(compare=False, repr=False)
    """The scan and the conditions from which `rows` was estimated. Only EXPLAIN reads them."""


class Rival(NamedTuple):
    """Another index for a scan, and a plan that reads that index and returns the rows in the scan's order."""

    access: Access
    plan: Node
    pace: float
    """The rival takes over if it has at most this many entries per row that the scan has read."""


@plan_node
class Race(Node):
    """Runs `scan`, then switches to a rival index that turns out to have few entries. `key` is the row key column."""

    scan: TableScan
    rivals: tuple[Rival, ...]
    key: ColumnId
    counts_first: bool
    """Whether the rivals' entries are counted before the scan begins."""
    expected: int
    """The first rival's estimated entries if it is expected to be cheaper than the scan, otherwise 0."""


@plan_node
class NearestScan(Node):
    """Returns a superset of the first `top` rows of a table by distance.

    `scan` reads all qualifying rows. The `condition` of `search` is a row's distance from its `value`. `leading` holds
    the values that the conditions of `scan` require of the index's leading columns.
    """

    scan: TableScan
    index: Index
    search: Search
    leading: tuple[Expression, ...]
    top: tuple[Expression | None, Expression | None]


@plan_node
class VectorScan(Node):
    """Returns the rows of `scan` that the NearestVectors above requests: the candidates from `index`, or all.

    `condition` is the scan's whole predicate, including its index conditions. `index` orders rows by `distance`.
    """

    scan: TableScan
    index: Index
    condition: Expression | None
    distance: Expression
    race: Race | None = None
    """The race that wraps `scan`, if the scan has rivals."""


@plan_node
class NearestVectors(Node):
    """Returns a superset of the input's first `top` rows by the distance of `vector` from `around`.

    `indexed` is the VectorScan in the input, if any. The input then runs once for each batch of candidates. `within`
    are conditions on the column DISTANCE: once one is false, no more distant row can pass.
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
    """Reads the columns at `positions` of a catalog table."""

    relation: str
    alias: str
    table: VirtualTable
    positions: tuple[int, ...]
    asked: Expression | None = None
    """The filter above this node, which the scan may use to produce fewer rows."""


@plan_node
class ValuesScan(Node):
    """VALUES, or one empty row."""

    lists: tuple[tuple[Expression, ...], ...]


@plan_node
class FunctionScan(Node):
    """Set-returning functions, evaluated in lockstep."""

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
    """Rows supplied by the parent operator, as for RETURNING with subqueries."""


# ---------------------------------------------------------------- rows one by one


@plan_node
class Filter(Node):
    """Returns the rows for which the condition is true."""

    input: Node
    condition: Expression


@plan_node
class Project(Node):
    """Computes the outputs for each row."""

    input: Node
    outputs: tuple[Expression, ...]


@plan_node
class ProjectSet(Node):
    """Computes outputs that include set-returning functions."""

    input: Node
    outputs: tuple[Expression, ...]


@plan_node
class Apply(Node):
    """Adds a column with a subquery's value for each row. `outer` are the columns that the subquery references.

    See `logical.Apply` for `lazy` and `reached`. If `pure`, results may be reused for equal outer values.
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
    """Passes the input's rows through. `value` is a one-row Apply whose last column the input can reference."""

    input: Node
    value: Node


@plan_node
class Branch(Node):
    """Runs `then` if `guard`, a row-independent condition, is true, and the equivalent plan `otherwise` if not."""

    guard: Expression
    then: Node
    otherwise: Node


@plan_node
class Choice(Node):
    """Alternates between a walk and a sort, until one has produced the first rows (`execute.adaptive.choice`)."""

    plans: tuple[Node, Node]
    sorting: int
    top: Top | None
    budget: int
    certain: int
    trial: int
    counts: tuple[Count, ...]


@plan_node
class Lead(Node):
    """Picks a join order at run time: the plan whose count is lowest relative to its limit.

    If none fits, the last plan runs for a `common` value, and the first plan for any other.
    """

    plans: tuple[Node, ...]
    counts: tuple[Count, ...]
    common: CommonValues | None = None


@plan_node
class Materialize(Node):
    """Buffers the input's rows on the first run, and replays them on later runs."""

    input: Node


@plan_node
class KeptKeys(Node):
    """Returns one empty row if some input row has `keys` equal to `sought`.

    `sought` refers to outer columns. The input does not, so its keys are cached across outer rows.
    """

    input: Node
    keys: tuple[Expression, ...]
    sought: tuple[Expression, ...]
    at_once: bool
    """Whether the whole input is read for the first outer row, rather than only as far as needed."""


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


class Pairing(NamedTuple):
    """What the rows of a join were estimated from: the added input in full, the conditions, and any index lookup."""

    inner: Node
    conditions: tuple[Expression, ...]
    lookup: TableScan | None
    is_swapped: bool = False
    """Whether the added input is the join's left side."""


@plan_node
class Join(Node):
    """A join by any method. Only EXPLAIN reads `pairing`, which is None if both sides have a single row."""

    kind: str
    left: Node
    pairing: Pairing | None = field(default=None, compare=False, repr=False)


@plan_node
class HashJoin(Join):
    """An inner, left, full, semi or anti equijoin. The right input is the build side."""

    right: Node
    left_keys: tuple[Expression, ...]
    right_keys: tuple[Expression, ...]
    condition: Expression | None
    left_first: bool = False
    """Whether the right input is read only after the left one has returned a row."""


@plan_node
class NestedLoop(Join):
    """A join of any kind on any condition. With `lateral`, the right input is rerun for each left row."""

    right: Node
    condition: Expression | None
    lateral: tuple[ColumnId, ...] = ()
    left_first: bool = False
    """As for `HashJoin`."""


class Hashed(NamedTuple):
    """A fallback hash join that handles the remaining left rows once more than `after` have been looked up.

    It starts sooner if one of the right table's `counted` accesses has at most `pace` entries per left row. It starts
    later if `unmeasured`, the full scan of a table without statistics, turns out to have too many rows to hash.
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
class IndexJoin(Join):
    """An inner, left, semi or anti join by index lookups. `scan.access` refers to the left input's columns."""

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
    """The keys by which the input is sorted. Groups are emitted whenever these change."""
    carried: tuple[Expression, ...] = ()
    """Values that the keys determine. Their columns follow those of the keys."""


class LastRank(NamedTuple):
    """A run condition: no more rows are needed once window call number `call` exceeds `bound`."""

    call: int
    bound: Expression


class Streaming(NamedTuple):
    """The order of a window's presorted input. If `early`, it may emit rows before their partition is complete."""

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
    """None if the window sorts all rows itself."""


@plan_node
class Sort(Node):
    """ORDER BY. `top` is set if only the first rows are needed."""

    input: Node
    keys: tuple[tree.SortKey, ...]
    top: Top | None = None


@plan_node
class TieSort(Node):
    """An incremental sort: the input is sorted by the first `presorted` keys, so only ties are sorted."""

    input: Node
    keys: tuple[tree.SortKey, ...]
    presorted: int


@plan_node
class Distinct(Node):
    """Returns the first row for each distinct value of `on`, or of all columns if `on` is empty."""

    input: Node
    on: tuple[Expression, ...]
    types: tuple[int, ...] = ()


@plan_node
class Append(Node):
    """Concatenates its inputs, matching columns by position. With `keys`, it merges inputs sorted in that order."""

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
    """Materialized CTEs, and the query that uses them."""

    ctes: tuple[CtePlan, ...]
    body: Node
