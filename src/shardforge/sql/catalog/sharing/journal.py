"""Implements the catalog log, which gives all processes the same order of catalog changes.

    s counter catalog       the position of the newest entry
    s cataloglog <slot>     an entry; it overwrites the one that is `SLOTS` positions older

An entry is written by the transaction whose changes it lists, so it exists if and only if they are committed.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

import msgspec

from shardforge.encoding.keys import meta_key, prefix_end
from shardforge.ids import Timestamp
from shardforge.scheduler.yielding import run_preemptible, yield_now, yield_point
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.kinds import Change
from shardforge.sql.catalog.statistics import Renewals, TablePlace, TableStatistics
from shardforge.txn.coordinator import Coordinator, Transaction
from shardforge.versions import NEWEST

POSITION_KEY: Final = meta_key("counter", "catalog")
LOG_PREFIX: Final = meta_key("cataloglog")
SLOTS: Final = 256
"""The size of the log's ring. A process that has missed more entries reloads the whole catalog."""


class Revision(NamedTuple):
    """A log entry: the changes that one commit made to the catalog."""

    position: int
    changes: Sequence[Change]
    statistics: Renewals
    analyzed: bool
    """Whether the statistics come from an explicit ANALYZE."""
    unseen: Sequence[int]
    """The indexes and storage that were filled outside the transaction. Older snapshots may see only part of them."""


class _Content(msgspec.Struct, array_like=True):
    changes: list[tuple[str, int, int, bytes | None]]
    statistics: list[tuple[TablePlace, TableStatistics | None]]
    analyzed: bool
    unseen: list[int]


_decoder = msgspec.msgpack.Decoder(_Content)


def position_in(stored: bytes | None) -> int:
    """Decode the position in the row of `POSITION_KEY`."""
    return 0 if stored is None else codec.decode_int(stored)


async def append(transaction: Transaction, revision: Revision) -> Revision:
    """Write the next entry, and return it with its position. Other DDL cannot commit until the transaction ends."""
    content = await run_preemptible(_encode, revision)
    transaction.lock_timeout_ms = 0  # ignore the session's lock_timeout: this waits only for another commit
    position = position_in((await transaction.claim(POSITION_KEY))[1]) + 1
    await transaction.claim(slot_key(position))
    transaction.put(POSITION_KEY, codec.encode(position))
    transaction.put(slot_key(position), position.to_bytes(8) + content)
    return revision._replace(position=position)


async def read(coordinator: Coordinator, position: int) -> tuple[Revision, Timestamp] | None:
    """Read a committed entry and its commit timestamp. Returns None if a later entry has overwritten it."""
    timestamp, stored = await coordinator.newest(slot_key(position))
    revision = await run_preemptible(entry_in, stored, position)
    return None if revision is None else (revision, Timestamp(timestamp))


async def drop_entries_with_statistics(
    transaction: Transaction, is_outdated: Callable[[TablePlace, TableStatistics], bool]
) -> bool:
    """Delete the entries with outdated statistics, which quote rows. Returns whether there were any.

    A process that has not read such an entry reloads the whole catalog.
    """
    outdated: dict[bytes, bytes] = {}
    async for chunk in transaction.scan(LOG_PREFIX, prefix_end(LOG_PREFIX)):
        for key, stored in chunk:
            content = _decoder.decode(memoryview(stored)[8:])
            if any(found is not None and is_outdated(place, found) for place, found in content.statistics):
                outdated[key] = stored[:8]
            await yield_now()
    for key, position in outdated.items():
        if ((await transaction.claim(key))[1] or b"").startswith(position):  # otherwise a later entry has replaced it
            transaction.delete(key)
    return bool(outdated)


def slot_key(position: int) -> bytes:
    """The key of an entry. Later entries reuse it."""
    return meta_key("cataloglog", position % SLOTS)


def _encode(revision: Revision) -> bytes:
    # Keep only the last change of each relation, as there may be thousands. Keep all changes of other objects, which
    # may swap names.
    last = {change.id: change for change in revision.changes if change.kind == "relation"}
    rows = []
    for change in revision.changes:
        yield_point()
        kind, database, oid, descriptor = change
        if kind != "relation" or last[oid] is change or descriptor is None:  # keep drops: a standby may reuse the oid
            row = None if descriptor is None else codec.encode_row(database, descriptor, NEWEST)
            rows.append((kind, database, oid, row))
    statistics = list(revision.statistics.items())
    return msgspec.msgpack.encode(_Content(rows, statistics, revision.analyzed, list(revision.unseen)))


def entry_of(stored: bytes | None) -> Revision | None:
    """Decode a log row, whatever its position."""
    return None if stored is None else entry_in(stored, int.from_bytes(stored[:8]))


def entry_in(stored: bytes | None, position: int) -> Revision | None:
    """Decode a log row. Returns None unless it holds the entry at `position`."""
    if stored is None or int.from_bytes(stored[:8]) != position:
        return None
    content, changes = _decoder.decode(memoryview(stored)[8:]), []
    for kind, database, oid, row in content.changes:
        yield_point()
        changes.append(Change(kind, database, oid, None if row is None else codec.decode_row(row)[1]))
    return Revision(position, changes, dict(content.statistics), content.analyzed, content.unseen)
