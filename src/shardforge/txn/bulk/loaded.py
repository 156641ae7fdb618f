"""Commits the rows of a large COPY as sorted files, into a table that other transactions are using.

`sql.bulk` holds the rows. The transaction knows only their keys, which it locks and prewrites like any others. `commit`
calls `announce_loaded` before the prewrite, and `stage` once the timestamp is allocated:

    timestamp -> write files at that timestamp -> PrepareFile and pieces in each shard -> CommitRecord -> Link

To *link* a file is to add it to the shard's engine. The commit timestamp is reserved in the future. The oracle's other
timestamps stay below it until the files are linked, so readers at those timestamps do not wait. A reader waits only if
the load takes longer than estimated, or if it wants the newest version of a loaded key. No leader releases a lock of
the transaction before the oracle has reached the reserved timestamp.

Each file is recorded as a single intent (an uncommitted write) on its first key, so after a crash the leader resolves
it like any other orphaned intent (rule R5). The engine has none of a file's rows until the file is linked, so readers
of its keys wait for the link. If a leader changes before the decision, all pending commits and files are withdrawn, and
the files are rewritten with a new timestamp.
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
"""The placeholder that the transaction reads for a loaded row. The row exists, but its value is held elsewhere."""
KEYS_A_CALL: Final = limits.declare(__name__, "KEYS_A_CALL", 4_000, small=7)
AHEAD_MIN_US: Final = 300_000
AHEAD_PER_KEY_US: Final = 4
"""Estimated time per key to write and send the files, from the first prewrite to the last link."""
AHEAD_MAX_US: Final = WINDOW_US // 2
"""The oracle's timestamp window always extends at least this far ahead."""


class Source(NamedTuple):
    """The component that holds the loaded rows."""

    write: Callable[[Timestamp, Sequence[bytes]], Awaitable[Sequence[SortedFile]]]
    """Writes all the rows as files of versions at a timestamp. No file crosses any of the given shard boundaries."""
    blocking: Blocking


async def announce_loaded(
    coordinator: Coordinator, transaction: Transaction, streamed: Streamed, shards: Mapping[Shard, Timestamp]
) -> Timestamp | None:
    """Send the leaders the loaded keys to prewrite, and reserve a timestamp for the files.

    `shards` maps each shard to its lock epoch. Return the timestamp, 0 if no timestamp can be reserved, or None if a
    leader has changed.
    """
    step, remaining = transaction.row_locks.next_step(), iter(streamed.loaded)
    if None in await ask_all(
        [(shard, UndoPrewrite(transaction.id, step, lock_epoch)) for shard, lock_epoch in shards.items()]
    ):
        return None
    while batch := list(islice(remaining, KEYS_A_CALL)):
        parts: dict[Shard, list[bytes]] = {}
        for key in batch:
            parts.setdefault(coordinator.router.shard_of(key), []).append(key)
        for shard, keys in parts.items():
            if shard not in shards or not await streamed.send(transaction, shard, [()], keys):
                return None
        await yield_now()
    ahead_us = AHEAD_MIN_US + AHEAD_PER_KEY_US * len(streamed.loaded)
    return await coordinator.oracle.reserve(min(ahead_us, AHEAD_MAX_US)) or Timestamp(0)


async def stage(
    coordinator: Coordinator,
    transaction: Transaction,
    streamed: Streamed,
    timestamp: Timestamp,
    shards: Collection[Shard],
) -> bool:
    """Write the files, and send them to the leaders that prewrote their keys. Return False if a leader has changed.

    Raises: StorageError, and 40001 after too many attempts.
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
