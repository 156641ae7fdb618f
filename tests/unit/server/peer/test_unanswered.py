"""Calls without an answer end in time, each after its own limit, by one timer."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any

from shardforge.errors import NetworkError
from shardforge.ids import NodeId
from shardforge.server.peer.unanswered import UnansweredCalls
from shardforge.sim.loop import SimLoop


def in_virtual_time(body: Coroutine[Any, Any, None]) -> None:
    with asyncio.Runner(loop_factory=SimLoop) as runner:
        runner.run(body)


def test_each_call_ends_after_its_own_limit() -> None:
    async def body() -> None:
        loop = asyncio.get_running_loop()
        ends: dict[float, float] = {}
        calls = UnansweredCalls(NodeId(2), lambda: "no route")
        begun = {seconds: calls.begin("read", seconds) for seconds in (5.0, 0.2, 3.0, 7.0, 0.1)}
        for seconds, call in begun.items():
            call.answer.add_done_callback(lambda _, seconds=seconds: ends.update({seconds: loop.time()}))  # type: ignore[misc]
        calls.answered(begun[3.0].id, b"in time")
        await asyncio.wait([call.answer for call in begun.values()])
        assert ends == {3.0: 0.0, 0.1: 0.1, 0.2: 0.2, 5.0: 5.0, 7.0: 7.0}
        assert await begun[3.0].answer == b"in time"
        error = begun[0.2].answer.exception()
        assert isinstance(error, NetworkError)
        assert error.message == 'node 2 has not answered "read" in 0.2 seconds'
        assert error.detail == "no route"
        calls.answered(begun[0.2].id, b"too late")
        for call in begun.values():
            call.answer.exception()

    in_virtual_time(body())


def test_calls_one_after_the_other_share_a_timer() -> None:
    async def body() -> None:
        loop = asyncio.get_running_loop()
        calls = UnansweredCalls(NodeId(2), str)
        timers = 0
        for _ in range(10_000):
            before = calls._timer
            call = calls.begin("read", 5.0)
            timers += calls._timer is not before
            await asyncio.sleep(0.0009)
            calls.answered(call.id, b"")
            await call.answer
        assert loop.time() > 5
        assert timers == 1

    in_virtual_time(body())
