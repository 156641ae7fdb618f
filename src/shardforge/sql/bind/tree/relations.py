"""Defines the bound tree's relational nodes, from scans to whole queries. Each lists the columns it produces."""

from __future__ import annotations

from typing import TYPE_CHECKING

from shardforge.sql.bind.tree.expressions import AggregateCall, ColumnId, Expression, SortKey
from shardforge.sql.bind.tree.node import CachesNodes, tree_node
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.partitioning import PartitionMap
from shardforge.sql.catalog.relations import VirtualTable
from shardforge.sql.types.collation.values import Order

if TYPE_CHECKING:
    from shardforge.sql.bind.tree.changes import Delete, Insert, Merge, Update


@tree_node
class Scan:
    """A scan of a stored table. `columns` pairs the id of each used column with its attnum in the table.

    Among the system columns, attnum 0 is the encoded primary row key (bytes), and -6 is tableoid.
    """

    table: Table
    alias: str
    columns: tuple[tuple[ColumnId, int], ...]
    within: tuple[Within, ...] = ()
    """The partition bound at each level, for a partition that is read through its parent."""
    part: bool = False
    """Whether the table is read as a partition or descendant of the named table."""
    passed: frozenset[ColumnId] | None = None
    """The columns that are needed above the scan's own conditions. Set by the planner."""
    spread: int = 0
    """Nonzero if the planner will expand it into scans of the table's partitions (`plan/partition_scans.py`)."""


@tree_node
class Within:
    """Records that a scan reads only the partition whose oid is `name`, among the partitions of `map`.

    `attnums` holds the partition key's columns in the scanned table, with 0 for an expression.
    """

    map: PartitionMap
    name: int
    attnums: tuple[int, ...]


@tree_node
class VirtualScan:
    """A scan of a catalog table. `relation` is its qualified name, and `table` generates its rows.

    Columns are addressed by zero-based position, and -6 is tableoid.
    """

    relation: str
    alias: str
    columns: tuple[tuple[ColumnId, int], ...]
    table: VirtualTable | None = None


@tree_node
class Values(CachesNodes):
    """VALUES lists, or one empty row for a SELECT without FROM."""

    columns: tuple[ColumnId, ...]
    rows: tuple[tuple[Expression, ...], ...]


@tree_node
class FunctionScan:
    """Functions in FROM, side by side (ROWS FROM). A function with several output columns yields tuples."""

    functions: tuple[Expression, ...]
    columns: tuple[tuple[ColumnId, ...], ...]
    """The column ids of each function."""
    ordinality: ColumnId | None = None


@tree_node
class CteScan:
    """A reference to a CTE of an enclosing `With` (or to the working table of a recursive one)."""

    name: int
    """The CTE's number, unique in the statement."""
    columns: tuple[tuple[ColumnId, ColumnId], ...]
    """(this reference's id, the CTE's output id)."""


@tree_node
class Filter(CachesNodes):
    """Rows for which `condition` is true."""

    input: Relation
    condition: Expression


@tree_node
class AllowedRows:
    """A security barrier over the rows that row security or a barrier view allows.

    Functions above it never see a row that the conditions below it reject.
    """

    input: Relation
    number: int = 0
    """Identifies the barrier in a plan. The planner assigns it."""
    compared: frozenset[ColumnId] = frozenset()
    """The columns below the barrier that conditions from above were pushed down to."""


@tree_node
class Project(CachesNodes):
    """Computes `outputs`, and drops all other input columns."""

    input: Relation
    outputs: tuple[tuple[ColumnId, Expression], ...]


@tree_node
class ProjectSet:
    """A projection with set-returning functions, which run in lockstep and are padded with NULLs."""

    input: Relation
    outputs: tuple[tuple[ColumnId, Expression], ...]


@tree_node
class Join(CachesNodes):
    """A join. `kind` is 'inner', 'left', 'right', 'full', 'cross', 'semi' or 'anti'.

    `lateral` is set if the right side uses columns of the left.
    """

    kind: str
    left: Relation
    right: Relation
    condition: Expression | None
    lateral: bool = False


@tree_node
class Aggregate:
    """GROUP BY and aggregates. `sets` are grouping sets, as offsets into `keys`; None is the one set of all keys.

    `grouping` lists GROUPING() calls: (column id, offsets into keys).
    """

    input: Relation
    keys: tuple[tuple[ColumnId, Expression], ...]
    calls: tuple[tuple[ColumnId, AggregateCall], ...]
    sets: tuple[tuple[int, ...], ...] | None = None
    grouping: tuple[tuple[ColumnId, tuple[int, ...]], ...] = ()
    determined: int = 0
    """The number of trailing keys that GROUP BY does not list. They depend on a primary key, and might lack `=`."""


@tree_node
class Frame:
    """A window frame.

    mode 'rows' | 'range' | 'groups'; bounds 'unbounded_preceding' | 'preceding' | 'current' | 'following' |
    'unbounded_following'; exclude '' | 'current row' | 'group' | 'ties'.
    """

    mode: str = "range"
    start: str = "unbounded_preceding"
    end: str = "current"
    start_offset: Expression | None = None
    end_offset: Expression | None = None
    exclude: str = ""


@tree_node
class WindowCall:
    """A window function or an aggregate used as one (`aggregate` set)."""

    proc: int
    name: str
    args: tuple[Expression, ...]
    type: int
    aggregate: AggregateCall | None = None
    filter: Expression | None = None
    typmod: int = -1


@tree_node
class Window:
    """Window functions over one partitioning and order; adds `calls` to the input's columns."""

    input: Relation
    partition_by: tuple[Expression, ...]
    order_by: tuple[SortKey, ...]
    frame: Frame
    calls: tuple[tuple[ColumnId, WindowCall], ...]


@tree_node
class Distinct(CachesNodes):
    """DISTINCT over `on` (all output columns when empty); DISTINCT ON keeps the first in the input's order."""

    input: Relation
    on: tuple[Expression, ...] = ()


@tree_node
class Sort(CachesNodes):
    """ORDER BY, stable."""

    input: Relation
    keys: tuple[SortKey, ...]


@tree_node
class Limit(CachesNodes):
    """LIMIT/OFFSET; `with_ties` needs the Sort right below."""

    input: Relation
    limit: Expression | None
    offset: Expression | None
    with_ties: bool = False


@tree_node
class SetOperation:
    """UNION, INTERSECT, EXCEPT; the inputs' columns correspond by position and have equal types."""

    op: str
    all: bool
    left: Relation
    right: Relation
    left_columns: tuple[ColumnId, ...]
    right_columns: tuple[ColumnId, ...]
    columns: tuple[ColumnId, ...]
    types: tuple[int, ...]
    orders: tuple[Order, ...] = ()
    """For each column, the order whose sort keys define equality. Empty if all are bytewise."""


@tree_node
class Cte:
    """One WITH query. `recursive` is (base, step, union all?); the step reads the working table by a CteScan."""

    name: int
    label: str
    query: Relation | Insert | Update | Delete | Merge
    columns: tuple[ColumnId, ...]
    recursive: tuple[Relation, Relation, bool] | None = None
    types: tuple[int, ...] = ()
    step_columns: tuple[ColumnId, ...] = ()
    materialized: bool = False
    """AS MATERIALIZED: it must not be inlined."""
    orders: tuple[Order, ...] = ()
    """As `SetOperation.orders`, for a recursive UNION."""


@tree_node
class With:
    """CTEs, materialised once, visible in `body`. Data-modifying CTEs run to completion."""

    ctes: tuple[Cte, ...]
    body: Relation


@tree_node
class LockRows:
    """FOR UPDATE | NO KEY UPDATE | SHARE | KEY SHARE: `keys` are the row-key columns (attnum 0) to lock."""

    input: Relation
    keys: tuple[tuple[ColumnId, Table], ...]
    strength: int
    """0 key share, 1 share, 2 no key update, 3 update: txn.LockStrength."""
    policy: str
    """'block', 'error' (NOWAIT) or 'skip' (SKIP LOCKED)."""
    nullable: tuple[ColumnId, ...] = ()
    """Columns of the FROM items that the clause covers, and that are written on the nullable side of an outer join.

    The planner rejects the statement unless those joins reduce to inner joins (`plan/joins/locked_sides.py`).
    """


Relation = (
    Scan
    | VirtualScan
    | Values
    | FunctionScan
    | CteScan
    | Filter
    | AllowedRows
    | Project
    | ProjectSet
    | Join
    | Aggregate
    | Window
    | Distinct
    | Sort
    | Limit
    | SetOperation
    | With
    | LockRows
)


@tree_node
class OutputColumn:
    """A column that the client sees. `table` and `attnum` identify its source column, and are 0 if it is computed."""

    column: ColumnId
    name: str
    type: int
    typmod: int = -1
    table: int = 0
    attnum: int = 0
    collation: str | None = ""
    """The column's collation; None when its sources have different ones."""
    field_collations: tuple[str, ...] = ()
    """The collation of each field of a row. Empty if all fields have their type's collation."""
    domain: int = 0
    """The column's domain, or 0.

    Computed only for a definition or routine, if collations matter, or if a view has domains.
    """
    is_checked: bool = False
    """Whether its values have passed the domain's constraints, so that its NULLs are exempt from a recheck."""

    @property
    def checked_domain(self) -> int:
        """The domain whose constraints its values have passed; 0 for none."""
        return self.domain if self.is_checked else 0


@tree_node
class Query(CachesNodes):
    """A SELECT or VALUES statement, or a subquery."""

    root: Relation
    outputs: tuple[OutputColumn, ...]
