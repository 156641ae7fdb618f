"""Stores replication slots. Each is a meta shard row, `s slot <name>`, paired with a protected timestamp.

The protected timestamp keeps garbage collection from removing the row versions that the slot still needs. Both are
updated in one transaction. A slot's position is a timestamp, and covers all commits at or below it.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple

import msgspec

from shardforge.encoding.keys import meta_key
from shardforge.errors import QueryError
from shardforge.ids import INFINITY, Timestamp
from shardforge.shard.timeline.horizon import ProtectedTimestamp
from shardforge.sql.catalog.stored_rows import stored_rows
from shardforge.txn.coordinator import Coordinator, Transaction
from shardforge.txn.feeds.protected_timestamps import SLOT_PREFIX, lock_protected, write_protected
from shardforge.txn.internal import transact

PREFIX: Final = meta_key("slot")
PLUGIN: Final = "pgoutput"
SLOTS_MAX: Final = 64
_NAME: Final = re.compile("[a-z0-9_]+")
_NAME_BYTES_MAX: Final = 63


class Numbering(msgspec.Struct, frozen=True, array_like=True):
    """A slot's row counter between two transactions (`row_positions`)."""

    commit: Timestamp
    """The end position of the last transaction that was sent, or 0 if there was none."""
    next_row: int


class Slot(msgspec.Struct, frozen=True):
    """A replication slot: one consumer's progress through the commits of a database."""

    name: str
    database: int
    confirmed: Timestamp
    """The position that the consumer has confirmed."""
    kept: Timestamp
    """Row versions are retained from this timestamp. It exceeds `confirmed` if there was nothing to send in between."""
    temporary: bool = False
    user: int = 0
    """The session that last acquired the slot. It may have ended."""
    lost: str = ""
    """The reason why the slot was invalidated, or ""."""
    numbering: Numbering | None = None
    """The row counter at `kept`, or None if the counter starts afresh at `kept`."""
    spare_until: Timestamp = Timestamp(0)
    """The last transaction whose rows a release up to 0.6.0 sent with positions below all timestamps."""
    peeked: Numbering | None = None
    """The row counter at the end of the last peek."""


class Sending(msgspec.Struct):
    """A session's status for a slot that it has acquired. Times are microseconds since 1970."""

    slot: str
    process_id: int
    streams: bool = False
    sent: int = 0
    written: int = 0
    flushed: int = 0
    applied: int = 0
    heard_us: int = 0


class SlotState(NamedTuple):
    """A slot's state as last observed by the controller, the process that runs cluster-wide jobs."""

    slot: Slot
    behind_seconds: float
    active: bool


type Decision = Callable[[Slot | None], Awaitable[Slot | None]]
decode_slot: Final = msgspec.msgpack.Decoder(Slot).decode


def check_name(name: str) -> None:
    """Raises: 42602 or 42622 if the slot name is invalid."""
    if not name:
        raise QueryError('replication slot name "" is too short', "42602")
    if len(name) > _NAME_BYTES_MAX:
        raise QueryError(f'replication slot name "{name}" is too long', "42622")
    if not _NAME.fullmatch(name):
        hint = "Replication slot names may only contain lower case letters, numbers, and the underscore character."
        raise QueryError(f'replication slot name "{name}" contains invalid character', "42602", hint=hint)


async def all_slots(coordinator: Coordinator) -> list[Slot]:
    """The slots of all databases, by name."""
    [rows] = await stored_rows(coordinator, PREFIX)
    return [decode_slot(value) for _, value in rows]


async def change_slot(coordinator: Coordinator, name: str, decide: Decision) -> Slot | None:
    """Update a slot in one transaction: `decide` maps the stored slot to the new one, which is also returned.

    None means that the slot does not exist, so `decide` can create or drop it. Errors from `decide` propagate.
    """
    key = meta_key("slot", name)

    async def write(transaction: Transaction) -> Slot | None:
        await lock_protected(transaction)
        _, stored = await transaction.claim(key)
        before = None if stored is None else decode_slot(stored)
        slot = await decide(before)
        if slot == before:
            return slot
        if slot is None:
            transaction.delete(key)
        else:
            transaction.put(key, msgspec.msgpack.encode(slot))
        protected = None if slot is None or slot.lost else ProtectedTimestamp(slot.kept, INFINITY, versions=True)
        await write_protected(transaction, SLOT_PREFIX + name, protected)
        return slot

    return await transact(coordinator, write)
