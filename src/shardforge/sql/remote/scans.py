"""The batches of a statement at a gateway, which may have to run at the leader until its first rows are there."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing
from typing import cast

from shardforge.sql.session.outcome import Row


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
