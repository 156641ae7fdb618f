"""Computes the digest of a replica's state for `consistency_check`.

For a large replica, a worker process reads the blocks of a storage engine checkpoint. For a small one, a thread reads
the key-value pairs, which gives the same digest. The thread is also the fallback if the worker fails. It reads through
the replica's own engine, so if corruption caused the failure, the replica detects it and gets repaired.
"""

from __future__ import annotations

import asyncio
import logging
from functools import partial

from shardforge.errors import DatabaseError
from shardforge.ports import Blocking
from shardforge.scheduler.waiting import settle, spawn
from shardforge.shard.replica.machine import StateMachine
from shardforge.sql.bulk.messages import DigestRequest
from shardforge.sql.bulk.workers import Workers
from shardforge.storage.digest import Digester, Summary, replicated
from shardforge.storage.engine import Snapshot
from shardforge.storage.files import off_loop

BATCH_BYTES = 1 << 20
"""The bytes that one call on a thread digests."""
PAUSE_SECONDS_MAX = 0.4
"""The longest that a replica stops applying log entries while its checkpoint is created.

After that it resumes, and a thread digests the snapshot.
"""
FLUSHES_MAX = 3
UNFLUSHED_BYTES = 1 << 20
"""The amount of unflushed data that a checkpoint can write quickly."""
_START, _END = b"", b"\xff"

log = logging.getLogger("shardforge.cluster")


async def on_threads(state: Snapshot, blocking: Blocking) -> Summary:
    """Digest the pairs of a snapshot on threads, one batch at a time."""
    digester = Digester()

    def stretch(start: bytes) -> bytes | None:
        """Digest one batch from `start`. Returns the key at which to continue, or None at the end."""
        pairs, size = [], 0
        for pair in state.scan(start, _END):
            pairs.append(pair)
            size += len(pair[0]) + len(pair[1])
            if size >= BATCH_BYTES:
                break
        digester.add(replicated(pairs))
        return pairs[-1][0] + b"\x00" if size >= BATCH_BYTES else None

    next_key: bytes | None = _START
    while next_key is not None:
        next_key = await off_loop(blocking, partial(stretch, next_key), "read a shard")
    return digester.summary()


async def flush_ahead(machine: StateMachine, blocking: Blocking) -> None:
    """Flush the memtables in advance, so that applying need not wait while the checkpoint flushes them.

    Each flush is shorter than the previous one, because it covers only what was written meanwhile. Raises
    DatabaseError.
    """
    for _ in range(FLUSHES_MAX):
        await off_loop(blocking, machine.engine.flush, "flush a shard")
        if machine.figure("memtable_bytes") <= UNFLUSHED_BYTES:
            return


def begin_in_worker(machine: StateMachine, workers: Workers) -> asyncio.Task[Summary | None]:
    """Start a worker that digests the current state. The task returns None if that fails.

    Call this between two entries. The next entry waits until the checkpoint exists, for at most `PAUSE_SECONDS_MAX`.
    """
    loop = asyncio.get_running_loop()
    pause: asyncio.Future[None] = loop.create_future()
    task = spawn(_in_worker(machine, machine.applied, workers, pause))
    task.add_done_callback(lambda _: settle(pause, None))
    loop.call_later(PAUSE_SECONDS_MAX, settle, pause, None)
    machine.pause_until(pause)
    return task


async def _in_worker(
    machine: StateMachine, index: int, workers: Workers, pause: asyncio.Future[None]
) -> Summary | None:
    try:
        async with await workers.take() as work:
            path = work.folder / "copy"
            await off_loop(work.blocking, partial(machine.engine.checkpoint, path), "read a shard")
            is_quiescent = not pause.done() or machine.log.last_index == index  # otherwise an entry may be half written
            is_at_index = is_quiescent and machine.applied == index and not machine.installing
            settle(pause, None)
            if not is_at_index:
                return None
            await work.begin(DigestRequest(str(path)))
            found: Summary = await work.call("digest", kind=Summary)
            return found
    except DatabaseError as error:
        log.info("shard %d is not digested by a worker: %s", machine.id, error)
        return None


async def digest_of(state: Snapshot, in_worker: asyncio.Task[Summary | None] | None, blocking: Blocking) -> Summary:
    """Return the worker's digest if there is one, or else digest the snapshot on threads."""
    found = None if in_worker is None else await in_worker
    return found or await on_threads(state, blocking)
