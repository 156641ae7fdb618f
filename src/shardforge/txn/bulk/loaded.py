"""Rows that become files when their transaction commits: those of a large COPY, beside rows that others use.

Somebody else has the rows (`sql.bulk`). The transaction knows their keys, and has locked and prewritten them
as any others. What differs is what lies between its timestamp and the end:

    timestamp -> files of versions of that time -> PrepareFile and the pieces, in each shard -> CommitRecord -> Link

The timestamp is reserved before: the others are below it until the files are linked, so who reads at one of them does
not wait. Only who comes when it took longer than expected does, and who wants one of the new keys as it is now.
No leader frees a lock of the transaction before the oracle has reached that timestamp.

A file is one intent, on its first key, so a crash leaves an orphan that its leader settles (rule R5). Until a file is
linked the engine has none of its rows, so readers of its keys wait for that. When a leader changes before the decision,
all pending commits and files are taken back, and the files are made again with a new timestamp.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Final, NamedTuple

from shardforge import limits
from shardforge.errors import serialization_failure
from shardforge.ids import Timestamp
from shardforge.ports import Blocking
from shardforge.scheduler.yielding import yield_now
from shardforge.shard.calls.commits import UndoPrewrite
from shardforge.shard.client.client import Shard, ask_all
from shardforge.shard.oracle.timestamps import WINDOW_US
from shardforge.shard.state.command import PrepareFile, file_name
from shardforge.txn.bulk.pieces import ATTEMPTS_MAX, RefusedError, SortedFile, count_of, order, remove, send

if TYPE_CHECKING:
    from shardforge.txn.bulk.streamed import Streamed
    from shardforge.txn.coordinator import Coordinator
    from shardforge.txn.transaction import Transaction


UNREAD: Final = b""
"""The value that the transaction reads under the key of such a row: the row is there, and its values are elsewhere."""
KEYS_A_CALL: Final = limits.declare(__name__, "KEYS_A_CALL", 4_000, small=7)
AHEAD_MIN_US: Final = 300_000
AHEAD_A_KEY_US: Final = 4
"""Making files and sending them takes so long, from the first prewrite to the last link."""
AHEAD_MAX_US: Final = WINDOW_US // 2
"""The oracle's window reaches so far at any time."""


class Source(NamedTuple):
    """The holder of the rows."""

    write: Callable[[Timestamp, Sequence[bytes]], Awaitable[Sequence[SortedFile]]]
    """Writes them all as files of versions of that time, none of which has keys on both sides of a boundary."""
    blocking: Blocking


async def announce_loaded(
    coordinator: Coordinator, transaction: Transaction, streamed: Streamed, shards: Mapping[Shard, Timestamp]
) -> Timestamp | None:
    """Give the leaders the keys to prewrite, and reserve a timestamp for the files. `shards`: as in `RowLocks`.

    0: none can be reserved. None: a leader has changed.
    """
    step, left = transaction.row_locks.next_step(), iter(streamed.loaded)
    if None in await ask_all(
        [(shard, UndoPrewrite(transaction.id, step, lock_epoch)) for shard, lock_epoch in shards.items()]
    ):
        return None
    while portion := list(islice(left, KEYS_A_CALL)):
        parts: dict[Shard, list[bytes]] = {}
        for key in portion:
            parts.setdefault(coordinator.router.shard_of(key), []).append(key)
        for shard, keys in parts.items():
            if shard not in shards or not await streamed.send(transaction, shard, [()], keys):
                return None
        await yield_now()
    distance = AHEAD_MIN_US + AHEAD_A_KEY_US * len(streamed.loaded)
    return await coordinator.oracle.reserve(min(distance, AHEAD_MAX_US)) or Timestamp(0)


async def stage(
    coordinator: Coordinator,
    transaction: Transaction,
    streamed: Streamed,
    timestamp: Timestamp,
    shards: Collection[Shard],
) -> bool:
    """Have the rows written, and sent to the leaders that have prewritten them. False: a leader has changed.

    Raises: StorageError; 40001 when that has happened too often.
    """
    source, txn, floor = streamed.source, transaction.id, Timestamp(timestamp - 1)
    assert source is not None, "it has the rows"
    streamed.stagings += 1
    if streamed.stagings > ATTEMPTS_MAX:
        raise serialization_failure()
    step = transaction.row_locks.next_step()
    for file in await source.write(timestamp, sorted(shard.descriptor.span.start for shard in shards)):
        shard = coordinator.router.shard_of(file.first)
        if shard not in shards:
            return False
        count = await count_of(source.blocking, file.path)
        intent = PrepareFile(txn, timestamp, floor, 0, streamed.anchor, file.first, file.last, count)
        try:
            await order(shard, txn, intent, step=step)
            await send(shard, txn, source.blocking, file.path, file_name(file.first, txn), step)
        except RefusedError:
            return False
        await remove(source.blocking, file.path)
    return True
