"""Where no commit begins for a moment: around a span whose shard is about to be split.

A commit that would write within a fence waits before it has set a pending commit or told anybody, so nothing of it is
under way; its transaction keeps its locks. Fences for commits stand for milliseconds, those for loads
as long as one load takes, and all go in any case.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterator
from contextlib import contextmanager

from shardforge.shard.descriptor import Span

KEYS_MAX = 5_000
"""A commit with more keys waits for every fence: to look at them all would take longer than the fence stands."""


class Fences:
    """The fences of one node."""

    def __init__(self) -> None:
        self.up: list[Span] = []
        self._waiters: list[asyncio.Future[None]] = []

    @contextmanager
    def around(self, span: Span) -> Iterator[None]:
        """Let no commit begin that writes in the span."""
        self.up.append(span)
        try:
            yield
        finally:
            self.up.remove(span)
            waiters, self._waiters = self._waiters, []
            for waiter in waiters:
                if not waiter.done():
                    waiter.set_result(None)

    async def passed(self, keys: Collection[bytes]) -> None:
        """Return when no fence is around any of the keys."""
        while any(len(keys) > KEYS_MAX or any(key in span for key in keys) for span in self.up):
            waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._waiters.append(waiter)
            await waiter
