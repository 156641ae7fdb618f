"""Reads a page of a replicated table for the cache."""

from __future__ import annotations

from contextlib import closing
from typing import TYPE_CHECKING, Final

from shardforge import limits
from shardforge.errors import DatabaseError
from shardforge.ids import Timestamp
from shardforge.scheduler.yielding import preemptible
from shardforge.txn.replicated.pages import Page
from shardforge.txn.rows import Isolation
from shardforge.txn.scan import Chunk, Scan

if TYPE_CHECKING:
    from shardforge.txn.coordinator import Coordinator

PAGE_ROWS: Final = limits.declare(__name__, "PAGE_ROWS", 512, small=3)
"""After each write, every process reads its pages again, so a page must be cheap for the leader."""
PAGE_BYTES: Final = limits.declare(__name__, "PAGE_BYTES", 1 << 18, small=200)


async def read_page(
    coordinator: Coordinator, low: bytes, high: bytes, *, reverse: bool
) -> tuple[Timestamp, Page] | None:
    """Read the first rows of a span, in scan order, at a timestamp that is allocated now (rule C3).

    Return None after an error, which the statements that read these rows report themselves.
    """
    transaction = coordinator.begin(Isolation.READ_COMMITTED, read_only=True)
    try:
        timestamp = await transaction.read_timestamp()
        with closing(transaction.open_scan([(low, high)], PAGE_ROWS, reverse=reverse)) as scan:
            return timestamp, await preemptible(_first_page(scan))
    except DatabaseError:
        return None
    finally:
        coordinator.forget(transaction)


async def _first_page(scan: Scan) -> Page:
    rows: Chunk = []
    size, (start, end) = 0, scan.spans[0]
    while (chunk := await scan.next(PAGE_ROWS - len(rows))) is not None:
        for key, value in chunk:
            rows.append((key, value))
            size += len(key) + len(value)
            if len(rows) == PAGE_ROWS or size >= PAGE_BYTES:
                return Page(key, end, rows[::-1]) if scan.reverse else Page(start, key + b"\x00", rows)
    return Page(start, end, rows[::-1] if scan.reverse else rows)
