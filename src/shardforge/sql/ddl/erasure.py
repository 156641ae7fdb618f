"""Requests an *erasure*, which removes deleted and overwritten values from all files (docs/internals/erasure.md).

The unfinished requests are one row of the meta shard. VACUUM FULL adds to it, and the controller works it off.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from shardforge.encoding import keys
from shardforge.encoding.accounts import account_of
from shardforge.encoding.keys import meta_key, prefix_end
from shardforge.ids import Bounds, Timestamp
from shardforge.scheduler.yielding import each
from shardforge.shard.calls.stored import Describe
from shardforge.shard.state.descriptor import KEY_SPACE_END, KEY_SPACE_START, META_START
from shardforge.sql.bulk.amounts import tally_in
from shardforge.sql.catalog.codec import DROPPED_PREFIX
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.keyspace import IndexSpace, storage_number
from shardforge.sql.catalog.replication import journal
from shardforge.sql.catalog.sharing.journal import drop_entries_with_statistics
from shardforge.sql.catalog.statistics import TablePlace, TableStatistics, statistics_key
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.catalog.stored_rows import put_locked
from shardforge.sql.ddl.context import Ddl
from shardforge.txn.coordinator import Coordinator, Transaction
from shardforge.txn.feeds.protected_timestamps import DELETIONS_SECONDS, SLOT_PREFIX, Rows, read_protected
from shardforge.versions import ClusterVersion

SINCE: Final = ClusterVersion.V0_7
REQUESTS_KEY: Final = meta_key("erasures")
JOIN_US: Final = 30_000_000
"""A statement joins the last request if that was opened less than this long ago."""
REQUESTS_MAX: Final = 64
"""With this many unfinished requests, every statement joins the last one."""
SPANS_MAX: Final = 2048
"""A scope with more spans is widened to all keys."""
SLACK_SECONDS: Final = 120
"""The time allowed for a joined request, commit records, lagging replicas and polls."""
BYTES_PER_SECOND: Final = 500_000
"""The stored bytes that an erasure is assumed to scan and rewrite per second."""
_DELAYS: Final = (
    "Open transactions, long backups, replication slots and nodes that are down delay it."
    " `shardforge cluster events` shows when it has finished."
)
_EVERYTHING: Final = [(KEY_SPACE_START, KEY_SPACE_END)]


class Scope(msgspec.Struct, frozen=True, array_like=True):
    """Where an erasure looks for deleted values."""

    spans: list[Bounds]
    """Sorted and disjoint."""
    vector_tables: list[int]
    """The oids of the tables whose vector indexes are rebuilt."""


class Request(msgspec.Struct, frozen=True, array_like=True):
    """One unfinished erasure."""

    number: int
    opened: Timestamp
    until: Timestamp
    """It erases what was deleted or overwritten up to this timestamp."""
    scope: Scope
    size_bytes: int
    awaits_drops: bool
    """Whether dropped tables, indexes or statistics are deleted after `until`, which is raised once they are gone."""


class Requests(msgspec.Struct, frozen=True, array_like=True):
    """The row with all unfinished erasures, oldest first."""

    last_number: int = 0
    unfinished: list[Request] = []


def decode_requests(stored: bytes | None) -> Requests:
    """Decode the row of `REQUESTS_KEY`."""
    return Requests() if stored is None else msgspec.msgpack.decode(stored, type=Requests)


def united(scopes: Sequence[Scope]) -> Scope:
    """Return a scope that includes all these."""
    vector_tables = sorted({oid for scope in scopes for oid in scope.vector_tables})
    return Scope(_merged(span for scope in scopes for span in scope.spans), vector_tables)


def with_request(requests: Requests, new: Request, *, is_last_recent: bool) -> Requests:
    """Add a request, or merge it into the last one."""
    queue = requests.unfinished
    if not queue or not (is_last_recent or len(queue) >= REQUESTS_MAX):
        number = requests.last_number + 1
        return Requests(number, [*queue, replace(new, number=number)])
    last, scope = queue[-1], united([queue[-1].scope, new.scope])
    size = max(last.size_bytes, new.size_bytes) if scope == last.scope else last.size_bytes + new.size_bytes
    joined = Request(last.number, last.opened, new.until, scope, size, last.awaits_drops or new.awaits_drops)
    return replace(requests, unfinished=[*queue[:-1], joined])


class Deadline(NamedTuple):
    """When an erasure will end, in microseconds since 1970."""

    number: int
    values_us: int
    keys_us: int
    """This is later if incremental backups need the keys of deleted rows."""

    def notice(self) -> tuple[str, str]:
        """Return the message and the detail for the user. The message is true for keys too."""
        message = f"erasure {self.number} will remove deleted values from all files by {_shown(self.keys_us)}"
        if self.keys_us == self.values_us:
            return message, _DELAYS
        return message, (
            f"Only the keys of deleted rows, including indexed values, remain after {_shown(self.values_us)}."
            f" Incremental backups need them, so a full backup to each destination removes them sooner. {_DELAYS}"
        )


def _shown(time_us: int) -> str:
    return f"{datetime.fromtimestamp(time_us / 1e6, UTC):%Y-%m-%d %H:%M:%S} UTC"


async def request(ddl: Ddl, tables: Sequence[Table], retention_seconds: int, *, with_dropped: bool) -> Deadline:
    """Request the erasure of what was deleted from `tables` before this statement.

    `with_dropped` includes the tables that no longer exist.
    """
    transaction, catalogs = ddl.transaction, ddl.ctx.store
    coordinator = catalogs.coordinator
    # The keys of dropped tables and of a table's earlier storage are not recorded anywhere.
    is_wide = with_dropped or any(storage_number(table) != table.id for table in tables)
    spans = _EVERYTHING if is_wide else _spans_of(ddl.database_id, tables)
    scope = Scope(spans, [table.id for table in tables if any(index.in_memory for index in table.indexes)])
    size = await _size_of(coordinator, tables, spans)
    requests = decode_requests((await transaction.claim(REQUESTS_KEY))[1])
    transaction.begin_statement()
    drops_statistics = await _drop_old_statistics(transaction, catalogs)
    now = await coordinator.oracle.next()
    awaits_drops = drops_statistics or await has_drops(coordinator, transaction, now)
    is_last_recent = any(coordinator.oracle.age_us(last.opened) < JOIN_US for last in requests.unfinished[-1:])
    requests = with_request(requests, Request(0, now, now, scope, size, awaits_drops), is_last_recent=is_last_recent)
    transaction.put(REQUESTS_KEY, msgspec.msgpack.encode(requests))
    work_seconds = SLACK_SECONDS + sum(one.size_bytes for one in requests.unfinished) / BYTES_PER_SECOND
    retained_us = coordinator.oracle.expiry_us(now, retention_seconds)
    values_us, keys_us = _released(retained_us, await read_protected(transaction))
    work_us = int(work_seconds * 1e6)
    return Deadline(requests.last_number, values_us + work_us, keys_us + work_us)


def _released(retained_us: int, protected: Rows) -> tuple[int, int]:
    """Return the times by which old versions and deleted keys are released, even if no further backup is started."""
    values_us = keys_us = retained_us
    for name, one in protected.items():
        if not one.versions:
            keys_us = max(keys_us, one.expires_us)
        elif not name.startswith(SLOT_PREFIX):  # when its backup finishes, it becomes a protection of deletions
            values_us = max(values_us, one.expires_us)
            keys_us = max(keys_us, one.expires_us + int(DELETIONS_SECONDS * 1e6))
    return values_us, keys_us


async def has_drops(coordinator: Coordinator, transaction: Transaction, until: Timestamp) -> bool:
    """Whether a table or index that was dropped up to `until` still has rows (`catalog/purge.py`)."""
    markers = [key async for chunk in transaction.scan(DROPPED_PREFIX, prefix_end(DROPPED_PREFIX)) for key, _ in chunk]
    for key in markers:
        written_at, marker = await coordinator.newest(key)
        if marker is None or written_at <= until:  # its rows may have been deleted after the caller's timestamp
            return True
    return False


async def _drop_old_statistics(transaction: Transaction, catalogs: CatalogStore) -> bool:
    """Delete the statistics of dropped tables, and the replaced ones in the catalog's log. Return whether any exist."""

    def current(place: TablePlace) -> TableStatistics | None:
        snapshot = catalogs.snapshot_of(place[0])
        table = None if snapshot is None else snapshot.table_by_id(place[1])
        return None if snapshot is None or table is None else snapshot.statistics_of(table)

    orphans = [statistics_key(place) for place in each(list(catalogs.statistics)) if current(place) is None]
    await put_locked(transaction, dict.fromkeys(orphans))
    return await drop_entries_with_statistics(transaction, lambda place, old: old != current(place)) or bool(orphans)


def _spans_of(database_id: int, tables: Sequence[Table]) -> list[Bounds]:
    """Return the spans with the tables' rows, their present and dropped indexes, and their statistics."""
    prefixes: set[bytes] = set()
    for table in each(tables):
        number = storage_number(table)
        own = [keys.range_prefix(number, 0)] if table.sharding.kind == "range" else keys.bucket_prefixes(number, 0)
        prefixes.update(map(keys.without_index, own))
        if table.sharding.kind == "colocated":
            prefixes.add(IndexSpace(table, table.indexes[0]).whole()[0][0])
        if len(prefixes) > SPANS_MAX:
            return _EVERYTHING
    spans = [(prefix, prefix_end(prefix)) for prefix in prefixes]
    return _merged([*spans, *journal.spans(database_id), (META_START, KEY_SPACE_END)])


def _merged(spans: Iterable[Bounds]) -> list[Bounds]:
    merged: list[Bounds] = []
    for start, end in sorted(spans):
        if merged and start <= merged[-1][1]:
            merged[-1] = merged[-1][0], max(end, merged[-1][1])
        else:
            merged.append((start, end))
    return _EVERYTHING if len(merged) > SPANS_MAX else merged


async def _size_of(coordinator: Coordinator, tables: Sequence[Table], spans: list[Bounds]) -> int:
    """Return the bytes that the spans take in one replica. Raises 57P03."""
    if spans == _EVERYTHING:
        return sum(found.size_bytes for _, found in await coordinator.client.ask_over(spans, Describe()))
    accounts = {account_of(IndexSpace(one, index).whole()[0][0]) for one in each(tables) for index in one.indexes}
    return sum((await tally_in(coordinator, spans, sorted(accounts))).sizes)
