"""Lets a query on the columnar copy see exactly the rows that its transaction sees.

The copy holds the committed rows as of one timestamp. A transaction can differ from that in two ways: it has
uncommitted writes, or its snapshot is older. An *overlay* corrects both. It is a temporary DuckDB view that shadows the
table on one query's connection, hides the rows that the transaction must not see, and adds those that it sees instead.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Final, NamedTuple

from shardforge import limits
from shardforge.errors import DatabaseError
from shardforge.ids import Timestamp
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.columnar.layout import number_of
from shardforge.sql.execute.context import Run
from shardforge.txn.coordinator import Coordinator
from shardforge.txn.point_reads import values_at

if TYPE_CHECKING:
    import duckdb
    import pyarrow as pa

    from shardforge.sql.columnar.table_copy import TableCopy

ROWS_MAX: Final = 5_000
"""The maximum rows in an overlay, each of which needs a lookup. With more, the row executor runs the query."""
RECENT_MAX: Final = limits.declare(__name__, "RECENT_MAX", 20_000, small=8)
"""The number of changed keys that are retained for readers with older snapshots."""
_TOO_MANY_ROWS: Final = "many rows that the transaction sees otherwise"


class NotCopiedError(Exception):
    """Raised when the copy cannot provide a table, a column or a snapshot. The metrics count these errors by `kind`."""

    def __init__(self, reason: str, kind: str = "") -> None:
        super().__init__(reason)
        self.kind = kind or reason


def logged(error: Exception | None) -> str:
    """Describe an error safely for the log. DuckDB's own messages may quote row data."""
    if isinstance(error, DatabaseError):
        return f"SQLSTATE {error.sqlstate}"
    return error.kind if isinstance(error, NotCopiedError) else type(error).__name__


class RecentChanges:
    """The keys of a table's recent changes, grouped by the timestamp up to which the copy applied them.

    An overlay for an older snapshot looks up the earlier versions of these rows.
    """

    def __init__(self, since: Timestamp) -> None:
        self._since = since
        self._folds: deque[tuple[Timestamp, Sequence[bytes]]] = deque()
        self._count = 0

    def note(self, until: Timestamp, keys: Sequence[bytes]) -> None:
        """Record keys that changed up to timestamp `until`."""
        if keys:
            self._folds.append((until, keys))
        self._count += len(keys)
        while self._count > RECENT_MAX:
            self._since, forgotten = self._folds.popleft()
            self._count -= len(forgotten)

    def after(self, snapshot: Timestamp) -> set[bytes]:
        """Return the keys that may have changed since `snapshot`. Raises NotCopiedError if it is too old."""
        if snapshot < self._since:
            raise NotCopiedError("a snapshot that is older than the copy")
        return {key for until, keys in self._folds if until > snapshot for key in keys}


class Overlay(NamedTuple):
    """The rows of one table that a transaction does not see, and those that it sees instead."""

    copy: TableCopy
    gone: pa.Table
    added: pa.Table

    def lay(self, cursor: duckdb.DuckDBPyConnection, database: str) -> None:
        """Install the overlay on a connection."""
        copy, gone, added = self.copy, f"gone_{self.copy.name}", f"added_{self.copy.name}"
        cursor.register(gone, self.gone)
        cursor.register(added, self.added)
        keys = ", ".join(f"{copy.values([column])} c{column}" for column in copy.key)
        columns = ", ".join(f"c{column}" for column in copy.columns)
        cursor.execute(
            f"CREATE TEMP VIEW {copy.name} AS SELECT {columns} FROM {database}.main.{copy.name} t"
            f" WHERE NOT EXISTS (SELECT 1 FROM (SELECT {keys} FROM {gone}) g WHERE {copy.same_key('t', 'g')})"
            f" UNION ALL SELECT {copy.values(list(copy.columns))} FROM {added}"
        )


class View(NamedTuple):
    """What a transaction sees: its snapshot and its own writes. This is not an SQL view."""

    snapshot: Timestamp
    writes: dict[int, dict[bytes, bytes | None]]
    """The transaction's own writes, by table number."""


Viewer = Callable[[], Awaitable[View]]
"""Returns the transaction's `View`. It is called late, because a snapshot older than the copy needs an overlay."""


async def view_of(run: Run, tables: Sequence[Table]) -> View:
    """Start a statement that reads these tables in full, and return its `View`. Raises NotCopiedError."""
    transaction = run.transaction
    transaction.begin_statement()
    if await run.replanned():
        raise NotCopiedError("a definition has changed")
    view = View(await transaction.read_timestamp(), {})
    for table in tables if transaction.reads is not None or transaction.writes.values else ():
        space = IndexSpace(table, table.indexes[0])
        spans, owns = space.whole(), space.owner()
        if transaction.reads is not None:
            transaction.reads.add_whole(space)
        written = (key for start, end in spans for key, _ in transaction.writes.in_span(start, end))
        keys = list(islice(filter(owns, written), ROWS_MAX + 1))
        if len(keys) > ROWS_MAX:
            raise NotCopiedError(_TOO_MANY_ROWS)
        view.writes[number_of(table)] = dict(zip(keys, await transaction.get_many(keys), strict=True))
    return view


async def overlay_of(copy: TableCopy, position: Timestamp, coordinator: Coordinator, view: View) -> Overlay | None:
    """Build the overlay that turns a table's copy at timestamp `position` into `view`, or None if they agree.

    Raises NotCopiedError.
    """
    from shardforge.storage.rows.rowcolumns import OutOfRangeError

    own_writes = view.writes.get(number_of(copy.table), {})
    changed_since = copy.recent.after(view.snapshot) - own_writes.keys() if position > view.snapshot else set()
    if not own_writes and not changed_since:
        return None
    if len(own_writes) + len(changed_since) > ROWS_MAX:
        raise NotCopiedError(_TOO_MANY_ROWS)
    keys = sorted(changed_since)
    visible = [*own_writes.values(), *await values_at(coordinator, keys, view.snapshot)]
    removed, added = [], []
    for before, after in zip(await values_at(coordinator, [*own_writes, *keys], position), visible, strict=True):
        if before != after:
            removed += [before] if before is not None else []
            added += [after] if after is not None else []
    try:
        return Overlay(copy, copy.key_block(removed), copy.block(added)) if removed or added else None
    except OutOfRangeError as error:
        raise NotCopiedError(f"a value of table {copy.table.name}", "a value that is not in the copy") from error
