"""A scan at the leader, a page at a time. The leader gets the transaction's writes first, and answers with them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from shardforge.sql.remote import messages
from shardforge.sql.remote.messages import PAGE_DECODER, More, Page
from shardforge.txn.reads import CHUNK_MAX, Chunk
from shardforge.txn.scan import UNLIMITED, Scan, Span


class PagedScan(Scan):
    """See `Scan`. While few rows are wanted, each request is for so many of one span; then one is for all the rest."""

    def __init__(self, ask: Callable[..., Awaitable[Page]], spans: list[Span], most: int, reverse: bool) -> None:
        super().__init__(spans, most, reverse)
        self._ask = ask
        self._number = 0
        self._rest = spans[0] if spans else (b"", b"")
        self._left = most
        self._more = 0
        """The leader's number of the request that has further pages."""
        self._limit = 0
        """The rows that this request may still give; UNLIMITED where it is for all spans."""

    async def next(self, goal: int) -> Chunk | None:
        while self._more or self._number < len(self.spans):
            if self._more:
                page = await self._ask(More(self._more), PAGE_DECODER)
            elif goal >= CHUNK_MAX and self.most == UNLIMITED:
                self._limit = UNLIMITED
                request = messages.Scan([self._rest, *self.spans[self._number + 1 :]], self.reverse)
                page = await self._ask(request, PAGE_DECODER, written=True)
            else:
                self._limit = min(goal, self._left)
                page = await self._ask(
                    messages.Scan([self._rest], self.reverse, self._limit), PAGE_DECODER, written=True
                )
            self._took(page)
            if page.rows:
                return page.rows
        return None

    def _took(self, page: Page) -> None:
        self._more, self.numbers = page.more, []
        for key, _ in page.rows:
            while not self._rest[0] <= key < self._rest[1]:
                self._next_span()
            self.numbers.append(self._number)
            self._rest = self.behind(self._number, key)
        if self._limit == UNLIMITED:
            if not page.more:
                self._number = len(self.spans)
            return
        self._limit -= len(page.rows)
        self._left -= len(page.rows)
        if not page.more and (self._limit or not self._left):
            self._next_span()

    def _next_span(self) -> None:
        self._number, self._left = self._number + 1, self.most
        if self._number < len(self.spans):
            self._rest = self.spans[self._number]

    def close(self) -> None:
        """The leader ends a statement's scans when the next one begins."""
