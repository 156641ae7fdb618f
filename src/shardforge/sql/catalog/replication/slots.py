"""Replication slots. Each is a row of the meta shard, `s slot <name>`, with a protected timestamp.

A position is a timestamp: all commits at or below it are behind it. A slot changes with its protected timestamp.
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
from shardforge.txn.feeds.protected_timestamps import OF_SLOT, lock_protected, write_protected
from shardforge.txn.internal import transact

PREFIX: Final = meta_key("slot")
PLUGIN: Final = "pgoutput"
SLOTS_MAX: Final = 64
_NAME: Final = re.compile("[a-z0-9_]+")
_NAME_BYTES_MAX: Final = 63


class Numbering(msgspec.Struct, frozen=True, array_like=True):
    """The count of a slot's rows between two transactions (`row_positions`)."""

    commit: Timestamp
    """The end of the last transaction that was sent; 0: there was none."""
    next_row: int


class Slot(msgspec.Struct, frozen=True):
    """How far one consumer has followed the commits of a database."""

    name: str
    database: int
    confirmed: Timestamp
    """The position that the consumer has confirmed."""
    kept: Timestamp
    """Versions are kept from here on. It is beyond `confirmed` if nothing was to be sent in between."""
    temporary: bool = False
    user: int = 0
    """The session that has taken the slot last. It may have ended."""
    lost: str = ""
    """Why the slot was given up."""
    numbering: Numbering | None = None
    """The count at `kept`; None: it begins there."""
    spare_until: Timestamp = Timestamp(0)
    """The last transaction in which a release up to 0.6.0 has sent rows with positions below all timestamps."""
    peeked: Numbering | None = None
    """The count where the last peek has ended."""


class Sending(msgspec.Struct):
    """What a session knows of a slot that it has. Times are microseconds since 1970."""

    slot: str
    process_id: int
    streams: bool = False
    sent: int = 0
    written: int = 0
    flushed: int = 0
    applied: int = 0
    heard_us: int = 0


class SlotState(NamedTuple):
    """A slot as the controller has last seen it."""

    slot: Slot
    behind_seconds: float
    active: bool


type Decision = Callable[[Slot | None], Awaitable[Slot | None]]
decode_slot: Final = msgspec.msgpack.Decoder(Slot).decode


def check_name(name: str) -> None:
    """Raises: 42602 or 42622 unless a slot may have this name."""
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
    """Store and return what `decide` makes of a slot; None stands for no slot. Raises what `decide` raises."""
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
        await write_protected(transaction, OF_SLOT + name, protected)
        return slot

    return await transact(coordinator, write)
