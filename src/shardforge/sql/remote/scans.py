"""Scans at the leader, a page at a time."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing
from typing import cast

from shardforge.sql.remote.messages import PAGE_DECODER, More, Page, Scan
from shardforge.sql.session.outcome import Row
from shardforge.txn.reads import Chunk


async def pages(ask: Callable[..., Awaitable[Page]], scan: Scan) -> AsyncGenerator[Chunk, None]:
    """The rows of a scan. The leader has the transaction's writes first, and its answers have them in."""
    page = await ask(scan, PAGE_DECODER, written=True)
    while page.rows:
        yield page.rows
        if not page.more:
            return
        page = await ask(More(page.more), PAGE_DECODER)


async def begun(batches: AsyncIterator[list[Row]]) -> AsyncIterator[list[Row]]:
    """The batches, of which the first is there: until then a statement may still have to run at the leader."""
    source = cast("AsyncGenerator[list[Row], None]", batches)
    return _going_on(await anext(source, None), source)


async def _going_on(
    first: list[Row] | None, source: AsyncGenerator[list[Row], None]
) -> AsyncGenerator[list[Row], None]:
    async with aclosing(source):
        if first is not None:
            yield first
            async for batch in source:
                yield batch
