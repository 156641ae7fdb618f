"""Decides which reads the cached rows of replicated tables may serve, and bounds their memory (rules C2 to C4).

Tables are identified by their storage number. They are range-sharded, so the first bytes of a key name its index.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Final, Protocol

from shardforge import limits, unpatched
from shardforge.encoding.keys import RANGE_PREFIX_BYTES, prefix_end, range_prefix
from shardforge.ids import Timestamp, TxnId
from shardforge.scheduler.yielding import free_later
from shardforge.storage.newest_cache import Entry
from shardforge.txn.replicated.fills import PAGE_ROWS, read_page
from shardforge.txn.replicated.pages import Page, Pages
from shardforge.txn.scan import Chunk

if TYPE_CHECKING:
    from shardforge.txn.coordinator import Coordinator
    from shardforge.txn.transaction import Transaction

BUDGET_DIVISOR: Final = 32
"""The cache may use this fraction of the process's memory."""
BYTES_MAX: Final = limits.declare(__name__, "BYTES_MAX", 256 << 20, small=4_000)
FILLS_MAX: Final = limits.declare(__name__, "FILLS_MAX", 8, small=1)
"""The number of fills that may be in progress. A miss beyond that starts none."""
PAUSE_SECONDS: Final = 0.1
"""The delay after a fill that failed or evicted pages. It limits the cost of a table that does not fit."""


class Marks(Protocol):
    """Marks tables in every process. Each process calls `TableCache.invalidate` when it grants a mark."""

    def has_pending_ddl(self) -> bool:
        """Whether the catalog is marked. A table may then have ceased to be replicated, and be written unmarked."""

    def allows_fill(self, storage: int) -> bool:
        """Whether no commit that writes the table can be in progress."""

    async def mark(self, txn: TxnId, storages: Sequence[int]) -> None:
        """Return once every process has granted the marks or is dead. Raises 57P01 and 57P03."""

    def unmark(self, txn: TxnId) -> None:
        """Release the marks of a transaction, also if `mark` has failed."""


class _Table:
    def __init__(self, storage: int) -> None:
        self.storage = storage
        self.indexes: list[_Index] = []
        self.generation = 0
        self.since = Timestamp(0)
        """The timestamp of the generation's first fill, or 0. The table has not changed since then."""


class _Index:
    def __init__(self, table: _Table, prefix: bytes) -> None:
        self.table = table
        self.pages = Pages(prefix, prefix_end(prefix))
        self.is_filling = False


class TableCache:
    """The cached rows of all replicated tables, for one incarnation of a process."""

    def __init__(self, coordinator: Coordinator) -> None:
        self.marks: Marks | None = None
        """Set by the catalog before it defines a table."""
        self.memory = 0
        self.reads = 0
        self.fills = 0
        self._coordinator = coordinator
        self._tables: dict[int, _Table] = {}
        self._indexes: dict[bytes, _Index] = {}
        self._eviction_order: dict[Page, _Index] = {}
        self._filling = 0

    # ---- definitions and writes ------------------------------------------------------------------

    def define(self, storage: int, indexes: Sequence[int]) -> None:
        """Cache these indexes of a table from now on. Every write to them must pass `written_by`."""
        self.undefine(storage)
        table = self._tables[storage] = _Table(storage)
        for number in indexes:
            prefix = range_prefix(storage, number)
            index = self._indexes[prefix] = _Index(table, prefix)
            table.indexes.append(index)

    def undefine(self, storage: int) -> None:
        """Stop caching a table, if it is cached."""
        self.invalidate(storage)
        table = self._tables.pop(storage, None)
        if table is not None:
            for index in table.indexes:
                del self._indexes[index.pages.start]

    def invalidate(self, storage: int) -> None:
        """Drop a table's rows, and those of its fills in progress."""
        table = self._tables.get(storage)
        if table is not None:
            table.generation += 1
            table.since = Timestamp(0)
            for index in table.indexes:
                pages = index.pages.take_all()
                for page in pages:
                    del self._eviction_order[page]
                    self.memory -= page.size
                free_later(pages, PAGE_ROWS)

    async def invalidate_everywhere(self) -> None:
        """Empty the caches of all processes, after a shard has lost commits. Raises as `Marks.mark` does."""
        marks, txn = self.marks, self._coordinator.next_id()
        if marks is not None:
            try:
                await marks.mark(txn, sorted(self._tables))
            finally:
                marks.unmark(txn)

    def has(self, key: bytes) -> bool:
        """Whether a key belongs to a replicated table."""
        return self._index_of(key) is not None

    def written_by(self, transaction: Transaction) -> list[int]:
        """Return the replicated tables that a transaction has written. If it has many writes, stream them first."""
        streamed = transaction.streamed
        return self.tables_of(transaction.writes.values) if streamed is None else sorted(streamed.replicated)

    def tables_of(self, keys: Iterable[bytes]) -> list[int]:
        """Return the replicated tables that have any of the keys. If there are no such tables, no key is looked at."""
        if not self._indexes:
            return []
        found: set[int] = set()
        for key in keys:
            index = self._index_of(key)
            if index is not None:
                found.add(index.table.storage)
        return sorted(found)

    def _index_of(self, key: bytes) -> _Index | None:
        return self._indexes.get(key[:RANGE_PREFIX_BYTES]) if self._indexes else None

    # ---- reads -----------------------------------------------------------------------------------

    def try_entry(self, key: bytes, timestamp: Timestamp) -> Entry | None:
        """Return the row of a key at a timestamp or INFINITY, or None on a miss. Its own timestamp is given as 0."""
        index = self._index_of(key)
        page = None if index is None else self._page(index, key, False, timestamp)
        return None if page is None else page.entry(key)

    def try_rows(
        self, low: bytes, high: bytes, timestamp: Timestamp, count: int, reverse: bool
    ) -> tuple[Chunk, bytes] | None:
        """Return the first rows of a span, as `Page.rows` does, or None on a miss."""
        index = self._index_of(low)
        if index is None or high > index.pages.end:
            return None
        page = self._page(index, high if reverse else low, reverse, timestamp)
        return None if page is None else page.rows(low, high, count, reverse)

    def _page(self, index: _Index, position: bytes, reverse: bool, timestamp: Timestamp) -> Page | None:
        """Return the page at a position if the reader may use it (rule C4). If there is none, start to fill it."""
        if timestamp < index.table.since or not self._coordinator.holds_lease():
            return None
        marks = self.marks
        if marks is None or marks.has_pending_ddl():
            return None
        page = index.pages.at(position, reverse)
        if page is not None:
            page.is_used = True
            self.reads += 1
        elif not index.is_filling and self._filling < FILLS_MAX and marks.allows_fill(index.table.storage):
            index.is_filling = True
            self._filling += 1
            low, high = index.pages.gap(position, reverse)
            _ = self._coordinator.tasks.spawn(self._fill(index, index.table.generation, low, high, reverse))
        return page

    # ---- fills and eviction ----------------------------------------------------------------------

    async def _fill(self, index: _Index, generation: int, low: bytes, high: bytes, reverse: bool) -> None:
        """Read a page, and keep it unless the table was marked meanwhile (rule C3)."""
        self.fills += 1
        found = await read_page(self._coordinator, low, high, reverse=reverse)
        table, is_wasteful = index.table, found is None
        if found is not None and table.generation == generation:
            timestamp, page = found
            table.since = table.since or timestamp
            index.pages.add(page)
            self._eviction_order[page] = index
            self.memory += page.size
            is_wasteful = self._evict()
        if is_wasteful:
            await unpatched.sleep(PAUSE_SECONDS)
        index.is_filling = False
        self._filling -= 1

    def _evict(self) -> bool:
        """Evict the oldest pages beyond the limit, and return whether there were any. A used page is spared once."""
        limit = min(BYTES_MAX, self._coordinator.memory.budget.limit // BUDGET_DIVISOR)
        is_over = self.memory > limit
        while self.memory > limit:
            page = next(iter(self._eviction_order))
            if page.is_used:
                page.is_used = False
                self._eviction_order[page] = self._eviction_order.pop(page)
            else:
                self._eviction_order.pop(page).pages.remove(page)
                self.memory -= page.size
        return is_over
