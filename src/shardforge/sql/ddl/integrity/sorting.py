"""Scans and sorts rows for `cluster verify --constraints`, in bounded memory, to bring equal keys together."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Iterable, Iterator
from contextlib import aclosing
from itertools import groupby
from operator import itemgetter
from typing import Any, Final

from msgspec.structs import replace

from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.table_parts import Sharding
from shardforge.sql.ddl.backfill.by_rows import Row, scan_rows
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.execute.ordering import sort_by_first
from shardforge.sql.execute.spilling.accounts import Account
from shardforge.sql.execute.spilling.merge_sort import MergeSort

type Item = tuple[Any, ...]
"""A sort key (bytes) followed by any payload."""
type Batches = AsyncGenerator[list[Item]]

_FIRST: Final = itemgetter(0)
_BATCH_ITEMS: Final = 1024


def unsharded(table: Table) -> Table:
    """Return the table with keys that omit the shard key, so that equal values in different shards compare equal."""
    return replace(table, sharding=Sharding("range"))


async def items_of(ddl: Ddl, table: Table, make: Callable[[bytes, Row], Iterable[Item]]) -> Batches:
    """Scan the table and yield, in batches, the items that `make` returns for each key and row."""
    items: list[Item] = []
    async with aclosing(scan_rows(ddl, table, ddl.transaction)) as chunks:
        async for chunk in chunks:
            for key, row in chunk:
                items += make(key, row)
                if len(items) >= _BATCH_ITEMS:  # one row may have thousands of terms
                    yield items
                    items = []
            yield items
            items = []


class Sorter:
    """A stable sort of items that spills to disk beyond `sql.work_memory`."""

    def __init__(self, ddl: Ddl) -> None:
        self._account: Account = ddl.ctx.execution.account()
        self._sort = MergeSort(sort_by_first, _FIRST, self._account.file)

    def __enter__(self) -> Sorter:
        return self

    def __exit__(self, *exc: object) -> None:
        self._account.close()

    async def add(self, batches: Batches) -> None:
        """Add all items of a scan."""
        async with aclosing(batches):
            async for items in batches:
                self._sort.add(items, self._account)

    def ordered(self) -> Iterator[Item]:
        """Yield all items in key order. Equal keys stay in insertion order."""
        self._sort.finish(self._account)
        for items in self._sort.ordered():
            yield from each(items)
            yield_point()

    def groups(self) -> Iterator[tuple[bytes, Iterator[Item]]]:
        """Yield each key with its items."""
        return groupby(self.ordered(), _FIRST)
