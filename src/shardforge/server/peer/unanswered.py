"""Tracks the outstanding calls to one node. A single timer enforces all their timeouts."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from math import inf

from shardforge.errors import DatabaseError, NetworkError
from shardforge.ids import NodeId


class Unanswered:
    """One outstanding call. The caller awaits `answer`, which is done early if the caller has cancelled it."""

    __slots__ = ("answer", "due", "id", "method", "seconds")

    def __init__(self, call_id: int, method: str, seconds: float, due: float, answer: asyncio.Future[bytes]) -> None:
        self.id = call_id
        self.method = method
        self.seconds = seconds
        self.due = due
        self.answer = answer


class UnansweredCalls:
    """The outstanding calls to `node`. `hint` returns additional detail for a timeout error."""

    def __init__(self, node: NodeId, hint: Callable[[], str]) -> None:
        self._node = node
        self._hint = hint
        self._calls: dict[int, Unanswered] = {}
        self._last_id = 0
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due = inf

    def begin(self, method: str, seconds: float) -> Unanswered:
        """Register a call that is about to be sent, and that times out after `seconds`."""
        loop = asyncio.get_running_loop()
        due = loop.time() + seconds
        self._last_id = call_id = self._last_id + 1
        call = Unanswered(call_id, method, seconds, due, loop.create_future())
        self._calls[call_id] = call
        if due < self._timer_due:
            self._set_timer(loop, due)
        return call

    def answered(self, call_id: int, body: bytes) -> None:
        """Deliver a response. It is ignored if the call has already ended."""
        call = self._calls.pop(call_id, None)
        if call is not None and not call.answer.done():
            call.answer.set_result(body)

    def refused(self, call_id: int, error: DatabaseError) -> None:
        """Fail a call with an error."""
        call = self._calls.pop(call_id, None)
        if call is not None and not call.answer.done():
            call.answer.set_exception(error)

    def fail(self, error: DatabaseError) -> None:
        """Fail all outstanding calls."""
        for call_id in list(self._calls):
            self.refused(call_id, error)
        if self._timer is not None:
            self._timer.cancel()
            self._timer, self._timer_due = None, inf

    def _set_timer(self, loop: asyncio.AbstractEventLoop, due: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._timer_due = loop.call_at(due, self._expire_calls), due

    def _expire_calls(self) -> None:
        """Fail the calls that have timed out, and set the timer for the next deadline."""
        loop = asyncio.get_running_loop()
        now, due = loop.time(), inf
        self._timer, self._timer_due = None, inf
        for call in list(self._calls.values()):
            if call.answer.done():
                del self._calls[call.id]
            elif call.due <= now:
                self.refused(call.id, self._timeout_error(call))
            elif call.due < due:
                due = call.due
        if due < inf:
            self._set_timer(loop, due)

    def _timeout_error(self, call: Unanswered) -> NetworkError:
        return NetworkError(
            f'node {self._node} has not answered "{call.method}" in {call.seconds:g} seconds',
            "08006",
            detail=self._hint(),
        )
