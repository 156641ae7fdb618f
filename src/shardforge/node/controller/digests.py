"""How a member digests the state of its replica for `consistency_check`.

A worker reads the blocks of a checkpoint. A thread reads the pairs of a small replica, which gives the same digest.
The thread also takes over where the worker fails, so that the replica's own engine meets the damage and is repaired.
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

STRETCH_BYTES = 1 << 20
"""The bytes that are digested at a time on a thread."""
PAUSE_SECONDS_MAX = 0.4
"""Entries wait so long at most for a checkpoint. Then they go on, and a thread digests the kept state."""
FLUSHES_MAX = 3
UNFLUSHED_BYTES = 1 << 20
"""A checkpoint writes so much in a moment."""
_START, _END = b"", b"\xff"

log = logging.getLogger("shardforge.cluster")


async def on_threads(state: Snapshot, blocking: Blocking) -> Summary:
    """Digest the pairs of a state, a stretch at a time."""
    digester = Digester()

    def stretch(start: bytes) -> bytes | None:
        """Take in the pairs from `start` on. Return where to go on, or None at the end."""
        pairs, size = [], 0
        for pair in state.scan(start, _END):
            pairs.append(pair)
            size += len(pair[0]) + len(pair[1])
            if size >= STRETCH_BYTES:
                break
        digester.add(replicated(pairs))
        return pairs[-1][0] + b"\x00" if size >= STRETCH_BYTES else None

    place: bytes | None = _START
    while place is not None:
        place = await off_loop(blocking, partial(stretch, place), "read a shard")
    return digester.summary()


async def flush_ahead(machine: StateMachine, blocking: Blocking) -> None:
    """Write the memtables, so that entries need not wait while the checkpoint does that.

    Each flush is shorter than the last, as it has only what was written meanwhile. Raises DatabaseError.
    """
    for _ in range(FLUSHES_MAX):
        await off_loop(blocking, machine.engine.flush, "flush a shard")
        if machine.figure("memtable_bytes") <= UNFLUSHED_BYTES:
            return


def begin_in_worker(machine: StateMachine, workers: Workers) -> asyncio.Task[Summary | None]:
    """Have a worker digest the present state. The task gives None if that has failed.

    Call it between two entries. The next one waits until the checkpoint is made, or for `PAUSE_SECONDS_MAX`.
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
            is_still = not pause.done() or machine.log.last_index == index  # or an entry may be written in part
            is_that_state = is_still and machine.applied == index and not machine.installing
            settle(pause, None)
            if not is_that_state:
                return None
            await work.begin(DigestRequest(str(path)))
            found: Summary = await work.call("digest", kind=Summary)
            return found
    except DatabaseError as error:
        log.info("shard %d is not digested by a worker: %s", machine.id, error)
        return None


async def digest_of(state: Snapshot, in_worker: asyncio.Task[Summary | None] | None, blocking: Blocking) -> Summary:
    """The summary of a state, which a worker may be digesting."""
    found = None if in_worker is None else await in_worker
    return found or await on_threads(state, blocking)
