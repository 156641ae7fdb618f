"""The calls of other nodes to the leaders on this one.

A call may wait for a lock for hours, and its caller has to tell that from a lost message. So a call that takes a second
is answered with `Working`, and goes on. The caller asks again by its number. A copy of a running call joins it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from functools import partial
from typing import Final

from shardforge.ids import NodeId, ShardId
from shardforge.ports import Network
from shardforge.scheduler.waiting import settle
from shardforge.shard.leader.leader import Leader
from shardforge.shard.leader.messages import (
    Answer,
    Call,
    LockFree,
    MovedError,
    ReadKeys,
    ScanSpans,
    TxnCall,
)
from shardforge.shard.wire import CALLS, METHOD, MOVED, WORKING, decode, encode

PATIENCE_LOOKS: Final = 4
"""A caller is told `Working` after so many looks."""
KEPT_LOOKS: Final = 60
"""An answer that nobody asks for is kept for so many."""


class _Running:
    def __init__(self, task: asyncio.Task[bytes]) -> None:
        self.task = task
        self.replies: list[asyncio.Future[bytes]] = []
        self.looks = 0


class Inbox:
    """One node's."""

    def __init__(self, led: dict[ShardId, Leader], network: Network) -> None:
        self._led = led
        self._running: dict[tuple[int, int], _Running] = {}
        network.serve(METHOD, self._on_call)

    def _on_call(self, sender: NodeId, body: bytes) -> bytes | Awaitable[bytes]:
        shard, tenure, number, repeated, call = decode(body, CALLS)
        leader, name = self._led.get(shard), (sender, number)
        if leader is not None and repeated and isinstance(call, TxnCall):
            leader.repeated.add(call.txn)
        running = self._running.get(name)
        if running is None:
            if leader is None or leader.tenure != tenure:
                return MOVED
            if call is None:
                return b""  # the caller sends it again
            leader.load.called(sender, _requests_in(call))
            answer = leader.leaders.answer(leader, call)
            if isinstance(answer, Answer):
                return encode(answer)
            running = self._running[name] = _Running(asyncio.get_running_loop().create_task(_encoded(answer)))
            running.task.add_done_callback(partial(self._reply, name))
        reply: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        running.replies.append(reply)
        running.looks = 0
        if running.task.done():
            self._reply(name, running.task)
        return reply

    def _reply(self, name: tuple[int, int], task: asyncio.Task[bytes]) -> None:
        error = None if task.cancelled() else task.exception()
        running = self._running.get(name)
        if running is None or running.task is not task or not running.replies:
            return
        del self._running[name]
        for reply in running.replies:
            if error is None:
                settle(reply, MOVED if task.cancelled() else task.result())
            elif not reply.done():
                reply.set_exception(error)

    def look(self) -> None:
        """Tell the callers of slow calls that these go on."""
        for name, running in list(self._running.items()):
            running.looks += 1
            if running.looks >= PATIENCE_LOOKS:
                while running.replies:
                    settle(running.replies.pop(), WORKING)
            if running.looks > KEPT_LOOKS and running.task.done():
                del self._running[name]

    async def stop(self) -> None:
        """End the calls that are left."""
        tasks = [running.task for running in self._running.values()]
        await asyncio.sleep(0)  # each has begun, and so closes the coroutine that it was given
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


async def _encoded(answer: Awaitable[Answer]) -> bytes:
    try:
        return encode(await answer)
    except MovedError:
        return MOVED


def _requests_in(call: Call[Answer]) -> int:
    """The keys that `Leader.count` hears of. Those that no other node has sent count as the leader's own."""
    if isinstance(call, (ReadKeys, LockFree)):
        return len(call.keys)
    return len(call.spans) if isinstance(call, ScanSpans) else 1
