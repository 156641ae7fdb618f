"""Defines virtual tables: the system catalogs, whose rows are computed when they are read.

A `VirtualTable` has PostgreSQL's columns and oid, and a `rows` function that generates its rows. It stores nothing and
is read-only. `VirtualContext` is the interface through which a generator gets all its input.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from shardforge.sql.catalog.descriptors import Column, Role, Table
from shardforge.sql.catalog.descriptors import Sequence as SequenceDescriptor
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.progress import Progress
from shardforge.sql.pgdata import SettingRow
from shardforge.sql.types.base import TypeSettings

if TYPE_CHECKING:
    from shardforge.config.live import LiveConfig
    from shardforge.sql.catalog.codec import Position
    from shardforge.sql.catalog.large_objects import LargeObject
    from shardforge.sql.catalog.privileges import Access
    from shardforge.sql.catalog.replication.positions import Applied, Receiving
    from shardforge.sql.catalog.replication.slots import Sending, Slot
    from shardforge.sql.catalog.snapshot import CatalogSnapshot
    from shardforge.telemetry.counters import LogTotals


class Activity(NamedTuple):
    """One connection, for pg_stat_activity. Times are microseconds since 2000-01-01 UTC."""

    pid: int
    database: str
    user: str
    application_name: str
    client_addr: str | None
    client_port: int | None
    state: str | None
    query: str
    backend_start: int | None
    xact_start: int | None
    query_start: int | None
    state_change: int | None
    number: int | None = None
    """The number of the session's current transaction."""
    ssl: bool = False
    ssl_version: str | None = None
    ssl_cipher: str | None = None
    awaited_lock: str | None = None
    """The kind of lock that the session is waiting for, as the name of a PostgreSQL wait event."""


class Details(NamedTuple):
    """Extra information about a session, which is fetched separately from its `Activity`."""

    holder: int | None = None
    """The number of the session's transaction, if the transaction prevents the removal of old row versions."""
    key_bits: int | None = None
    """The key length of its TLS connection."""


class ListedFile(NamedTuple):
    """A file, with the time of its last change in microseconds since 1970."""

    name: str
    size: int
    changed_us: int


class Setting(NamedTuple):
    """A session's run-time parameter. `shown` includes a unit. `value`, `default` and `reset` are in `row`'s unit."""

    name: str
    shown: str
    value: str
    default: str
    reset: str
    read_only: bool
    row: SettingRow | None
    """PostgreSQL's description of the setting."""


class VirtualSettings(TypeSettings, Protocol):
    """The session's settings. They also implement `BindSettings`, because view definitions are bound with them."""

    replica: bool

    def get(self, name: str) -> str | None: ...
    def acting_role(self, catalog: CatalogSnapshot) -> Role: ...
    @property
    def user(self) -> str:
        """The role whose privileges apply."""
        ...

    def all(self) -> Sequence[Setting]:
        """Every parameter, by name."""
        ...


class RowLock(NamedTuple):
    """A held or awaited row lock. `pid` and `table` are None if it maps to no SQL session or table."""

    pid: int | None
    table: int | None
    key: str
    """The row's key in hex."""
    transaction: int
    strength: int
    granted: bool


class AdvisoryLock(NamedTuple):
    """A held or awaited advisory lock, with the same numbers as in pg_locks."""

    pid: int
    database: int
    classid: int
    objid: int
    objsubid: int
    shared: bool
    granted: bool


class SessionMetrics(NamedTuple):
    """The session counters of a database. The fields are those of `DatabaseCounts`."""

    deadlocks: int = 0
    damaged_reads: int = 0
    last_damage_us: int = 0
    temp_files: int = 0
    temp_bytes: int = 0
    sessions: int = 0
    sessions_abandoned: int = 0
    sessions_fatal: int = 0
    sessions_killed: int = 0
    session_us: int = 0
    active_us: int = 0
    idle_in_transaction_us: int = 0
    reset_us: int = 0


class DatabaseMetrics(NamedTuple):
    """The pg_stat_database metrics of one database, since the node started serving or since the last reset."""

    committed: int = 0
    rolled_back: int = 0
    rows_read: int = 0
    inserted: int = 0
    updated: int = 0
    deleted: int = 0
    sessions: SessionMetrics = SessionMetrics()


class TableMetrics(NamedTuple):
    """The pg_stat_user_tables metrics of one table, since the node started serving."""

    scans: int
    rows_scanned: int
    inserted: int
    updated: int
    deleted: int
    live: int
    dead: int


class AnalysisMetrics(NamedTuple):
    """The ANALYZE metrics of one table.

    Counts are since the node started serving. Times are microseconds since 2000.
    """

    mod_since_analyze: int
    analyze_count: int
    autoanalyze_count: int
    last_analyze_time: int | None
    last_autoanalyze_time: int | None


class VirtualContext(Protocol):
    """The sources of the rows of catalog tables."""

    @property
    def snapshot(self) -> CatalogSnapshot: ...
    @property
    def settings(self) -> VirtualSettings: ...
    @property
    def search_path(self) -> Sequence[str]: ...
    @property
    def access(self) -> Access | None:
        """The user's privileges, or None if the user is unrestricted."""
        ...

    @property
    def live(self) -> LiveConfig: ...
    def slots(self) -> Iterable[Slot]: ...
    def age_us(self, timestamp: int) -> int: ...
    def sending(self) -> Iterable[Sending]: ...
    def receiving(self) -> Iterable[Receiving]: ...
    def applied(self, subscription: int) -> Applied: ...
    def subscribed(self, subscription: int) -> Mapping[int, int | None]: ...
    def activity(self) -> Iterable[Activity]: ...
    def details(self) -> Mapping[int, Details]: ...
    def log_totals(self) -> LogTotals: ...
    def subscription_errors(self, subscription: int) -> int: ...
    def reset_us(self, view: str) -> int:
        """When pg_stat_reset_shared last reset this target, in microseconds since 1970, or 0 if it never has."""
        ...

    def progress(self) -> Iterable[tuple[int, Progress]]:
        """The (pid, progress) of each running statement that the user may see."""
        ...

    def number_of(self, activity: Activity) -> int:
        """The number of a session's transaction."""
        ...

    def table_locks(self) -> Iterable[tuple[int, int, int, bool]]:
        """(pid, table oid, mode, granted) of every table lock and waiter."""
        ...

    def row_locks(self) -> Iterable[RowLock]:
        """Every row lock and waiter."""
        ...

    def advisory_locks(self) -> Iterable[AdvisoryLock]:
        """Every advisory lock and waiter."""
        ...

    @property
    def statement_us(self) -> int:
        """The statement's time, in microseconds since 2000."""
        ...

    @property
    def started_us(self) -> int:
        """When the node started, in microseconds since 2000."""
        ...

    def database_metrics(self, name: str) -> DatabaseMetrics:
        """The usage counters of a database."""
        ...

    def table_metrics(self, table: Table) -> TableMetrics:
        """The usage counters and the row counts of a table."""
        ...

    def analysis_metrics(self, table: Table) -> AnalysisMetrics:
        """When a table was sampled, and how much it has changed since."""
        ...

    def index_scans(self, index: Index) -> tuple[int, int]:
        """How often an index was used, and how many rows it found."""
        ...

    def sequence_positions(self, sequences: Sequence[SequenceDescriptor]) -> Sequence[Position]:
        """The current positions of these sequences."""
        ...

    def large_objects(self) -> Sequence[LargeObject]:
        """The large objects of the database."""
        ...

    def prepared_statements(
        self,
    ) -> Iterable[tuple[str, str, int | None, tuple[int, ...], tuple[int, ...] | None, bool]]:
        """(name, text, prepare time, parameter type oids, result type oids, made by SQL rather than the protocol)."""
        ...

    def cursors(self) -> Iterable[tuple[str, str, bool, bool, bool, int | None]]:
        """(name, text, holdable, binary, scrollable, creation time)."""
        ...

    wanted: tuple[str, frozenset[Any]] | None
    """A filter hint: (column, values). A generator may omit rows that have other values in that column."""

    def only(self, relations: Iterable[int], wanted: tuple[str, frozenset[Any]] | None) -> VirtualContext:
        """A copy of this context that is restricted to the given relations and has the filter hint `wanted`."""
        ...


class Wanted(NamedTuple):
    """A row filter: the column at position `place` has one of the values or, if `negated`, none of them."""

    place: int
    values: frozenset[Any]
    negated: bool = False


Rows = Callable[[VirtualContext], Iterable[tuple[Any, ...]]]
Find = Callable[[VirtualContext, Collection[int] | None, Sequence[Wanted]], Iterable[tuple[Any, ...]]]
"""Returns the rows that satisfy all filters. The second argument lists the candidate relations, if known."""


DEFAULT_TABLESPACE: Final = 1663
GLOBAL_TABLESPACE: Final = 1664
_SHARED: Final = frozenset(
    {
        *("pg_auth_members", "pg_authid", "pg_database", "pg_db_role_setting", "pg_parameter_acl"),
        *("pg_replication_origin", "pg_shdepend", "pg_shdescription", "pg_shseclabel", "pg_subscription"),
        "pg_tablespace",
    }
)
_ARRAY_TYPES: Final = {
    71: 210,
    75: 270,
    81: 272,
    83: 273,
    1248: 10052,
    2842: 10057,
    2843: 10058,
    4066: 10093,
    6101: 10112,
}
"""Array type oids, by row type, where PostgreSQL fixes them. Otherwise the array's oid is the row type's minus one."""


@dataclass(frozen=True, slots=True, eq=False)
class VirtualTable:
    """A catalog table or view: PostgreSQL's oid, columns, and a generator of its rows."""

    id: int
    schema: str
    name: str
    columns: tuple[Column, ...]
    rows: Rows
    kind: str = "r"
    """pg_class.relkind: 'r' table, 'v' view."""
    type_oid: int = 0
    find: Find | None = None
    """A filtered lookup over cached rows. Set only if the table's rows depend on nothing but the catalog."""

    @property
    def is_shared(self) -> bool:
        """Whether all databases share it. PostgreSQL keeps such a table in the tablespace pg_global."""
        return self.name in _SHARED

    @property
    def array_type_oid(self) -> int:
        """The oid of the array type of its row type."""
        return _ARRAY_TYPES.get(self.type_oid, self.type_oid - 1)


SEQUENCE_COLUMNS: Final = (("last_value", 20), ("log_cnt", 20), ("is_called", 16))


def is_of_other_session(context: VirtualContext, sequence: SequenceDescriptor) -> bool:
    """Whether this is another session's temporary sequence, whose position only that session's process has."""
    return bool(sequence.temporary_session) and context.snapshot.qualified_name(sequence)[0] not in context.search_path


def readable_positions(
    context: VirtualContext, sequences: Sequence[SequenceDescriptor], rights: str
) -> dict[int, Position]:
    """The positions, by oid, of those sequences on which the user has one of these rights."""
    access = context.access
    readable = [
        sequence
        for sequence in sequences
        if not is_of_other_session(context, sequence) and (access is None or access.has(sequence, rights))
    ]
    return dict(zip([sequence.id for sequence in readable], context.sequence_positions(readable), strict=True))


def sequence_as_table(sequence: SequenceDescriptor, schema: str) -> VirtualTable:
    """A sequence as a table of one row, for SELECT ... FROM."""

    def rows(context: VirtualContext) -> Iterable[tuple[Any, ...]]:
        [position] = context.sequence_positions([sequence])
        return [(position.last, 0, position.called)]

    columns = tuple(
        Column(number, name, oid, not_null=True) for number, (name, oid) in enumerate(SEQUENCE_COLUMNS, start=1)
    )
    return VirtualTable(sequence.id, schema, sequence.name, columns, rows, kind="S")


type VirtualTables = Mapping[int, Mapping[tuple[str, str], VirtualTable]]
"""Catalog tables by the major version of PostgreSQL, and then by schema and name."""
