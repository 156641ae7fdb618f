"""Batches concurrent callers into shared requests (*rounds*), for snapshot timestamps and read indexes.

All callers that arrive before a request is sent get its response. A caller that arrives later waits for the next round,
because the response to an earlier request could miss a commit that was acknowledged in between.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final

from shardforge.errors import DatabaseError
from shardforge.shard.calls.replies import Later, Reply
from shardforge.shard.transport.peers import Peers

OVERLAP_SECONDS: Final = 0.005
"""While an earlier round is unanswered, the next one is sent after this delay at most.

Otherwise a caller could wait for two long round trips.
"""
UNDER_WAY_MAX: Final = 4


class Rounds[T]:
    """The rounds for one kind of request."""

    def __init__(self, peers: Peers, ask: Callable[[Reply[T]], None]) -> None:
        """`ask` sends a request, and passes its outcome to a callback."""
        self._peers = peers
        self._ask = ask
        self._next: list[Later[T]] = []
        self._under_way: list[list[Later[T]]] = []
        self._timer: asyncio.TimerHandle | None = None

    @property
    def is_busy(self) -> bool:
        """Whether any caller is waiting."""
        return len(self._next) > 0 or len(self._under_way) > 0

    def join(self) -> Later[T]:
        """Return a future for the outcome of a request that is sent after this call."""
        waiter: Later[T] = Later()
        self._next.append(waiter)
        if len(self._next) == 1:
            self._plan()
        return waiter

    def join_last(self) -> Later[T]:
        """Return a future for the most recently sent request, which the caller must know to be recent enough."""
        if not self._under_way:
            return self.join()
        waiter: Later[T] = Later()
        self._under_way[-1].append(waiter)
        return waiter

    def _plan(self) -> None:
        if not self._under_way:
            self._send_soon()
        elif self._timer is None and len(self._under_way) < UNDER_WAY_MAX:
            self._timer = asyncio.get_running_loop().call_later(OVERLAP_SECONDS, self._send_soon)

    def _send_soon(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._peers.before_leaving(self._send)

    def _send(self) -> None:
        if self._next:
            waiters, self._next = self._next, []
            self._under_way.append(waiters)
            self._ask(partial(self._answered, waiters))

    def _answered(self, waiters: list[Later[T]], outcome: T | DatabaseError) -> None:
        self._under_way = [others for others in self._under_way if others is not waiters]
        for waiter in waiters:
            waiter.settle(outcome)
        if self._next:
            self._plan()
