"""The log of the catalog's changes, which gives all processes one order of them.

    s counter catalog       the position of the newest entry
    s cataloglog <slot>     an entry; it replaces the one that is `SLOTS` positions older

An entry is written by the transaction whose changes it lists, so it exists exactly if they are committed.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec

from shardforge.encoding.keys import meta_key
from shardforge.ids import Timestamp
from shardforge.scheduler.yielding import run_preemptible, yield_point
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.kinds import Change
from shardforge.sql.catalog.statistics import Renewals, TablePlace, TableStatistics
from shardforge.txn.coordinator import Coordinator, Transaction
from shardforge.versions import NEWEST

POSITION_KEY: Final = meta_key("counter", "catalog")
LOG_PREFIX: Final = meta_key("cataloglog")
SLOTS: Final = 256
"""A process that has missed more entries reads the whole catalog again."""


class Revision(NamedTuple):
    """The changes that one commit has made to the catalog."""

    position: int
    changes: Sequence[Change]
    statistics: Renewals
    analyzed: bool
    """Whether the statistics are those of an ANALYZE."""
    unseen: Sequence[int]
    """The indexes and storages that were filled outside the transaction, so that older snapshots may see a part."""


class _Content(msgspec.Struct, array_like=True):
    changes: list[tuple[str, int, int, bytes | None]]
    statistics: list[tuple[TablePlace, TableStatistics | None]]
    analyzed: bool
    unseen: list[int]


_decoder = msgspec.msgpack.Decoder(_Content)


def position_in(stored: bytes | None) -> int:
    """The position that the row of `POSITION_KEY` holds."""
    return 0 if stored is None else codec.decode_int(stored)


async def append(transaction: Transaction, revision: Revision) -> Revision:
    """Write the next entry, and return it with its position. Other DDL cannot commit until the transaction ends."""
    content = await run_preemptible(_encode, revision)
    transaction.lock_timeout_ms = 0  # only another commit is waited for
    position = position_in((await transaction.claim(POSITION_KEY))[1]) + 1
    await transaction.claim(slot_key(position))
    transaction.put(POSITION_KEY, codec.encode(position))
    transaction.put(slot_key(position), position.to_bytes(8) + content)
    return revision._replace(position=position)


async def read(coordinator: Coordinator, position: int) -> tuple[Revision, Timestamp] | None:
    """A committed entry and the timestamp of its commit; None when a later entry has replaced it."""
    timestamp, stored = await coordinator.newest(slot_key(position))
    revision = await run_preemptible(entry_in, stored, position)
    return None if revision is None else (revision, Timestamp(timestamp))


def slot_key(position: int) -> bytes:
    """The key of an entry, which later entries use again."""
    return meta_key("cataloglog", position % SLOTS)


def _encode(revision: Revision) -> bytes:
    # A transaction may change one relation a thousand times. Other objects need each step, as they may swap names.
    last = {change.id: change for change in revision.changes if change.kind == "relation"}
    rows = []
    for change in revision.changes:
        yield_point()
        kind, database, oid, descriptor = change
        if kind != "relation" or last[oid] is change or descriptor is None:  # a standby may use the oid again
            row = None if descriptor is None else codec.encode_row(database, descriptor, NEWEST)
            rows.append((kind, database, oid, row))
    statistics = list(revision.statistics.items())
    return msgspec.msgpack.encode(_Content(rows, statistics, revision.analyzed, list(revision.unseen)))


def entry_of(stored: bytes | None) -> Revision | None:
    """The entry that a row of the log holds, whichever position it has."""
    return None if stored is None else entry_in(stored, int.from_bytes(stored[:8]))


def entry_in(stored: bytes | None, position: int) -> Revision | None:
    """The entry that the row of its `slot_key` holds; None if that has another one."""
    if stored is None or int.from_bytes(stored[:8]) != position:
        return None
    content, changes = _decoder.decode(memoryview(stored)[8:]), []
    for kind, database, oid, row in content.changes:
        yield_point()
        changes.append(Change(kind, database, oid, None if row is None else codec.decode_row(row)[1]))
    return Revision(position, changes, dict(content.statistics), content.analyzed, content.unseen)
