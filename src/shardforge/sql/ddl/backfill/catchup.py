"""Applies the changes that commit during an online table rewrite to the new copy.

`rewrite` first copies a snapshot of the table, then calls `catch_up` repeatedly with a feed of the row changes
committed since.

Each change deletes the keys of the old row version from the copy and writes those of the new version. Multiple changes
to one row are coalesced. The old row is read from the copy instead of being recomputed, because a volatile default
would produce a different value.

Invariant: a commit is always applied as a whole, so a unique value that moves between rows never appears twice.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterable, Sequence
from contextlib import aclosing
from itertools import batched
from typing import Final

from shardforge import limits
from shardforge.sql.ddl.backfill.by_rows import Row
from shardforge.sql.ddl.backfill.row_conversion import Pair, RowConverter
from shardforge.sql.ddl.backfill.writer import BulkWriter
from shardforge.sql.ddl.context import Ddl
from shardforge.txn.coordinator import Isolation, Transaction
from shardforge.txn.feeds.feed import Change, Feed, changes

CHANGES_A_COMMIT: Final = limits.declare(__name__, "CHANGES_A_COMMIT", 1000, small=2)
"""Changes applied per commit. A larger transaction is buffered in memory and applied in several commits."""


async def catch_up(ddl: Ddl, feed: Feed, conversion: RowConverter, writer: BulkWriter) -> int:
    """Apply all changes committed so far and return their count. Raises the same errors as `row_conversion.copy`."""
    applied = 0
    async with aclosing(_commit_batches(feed)) as portions:
        async for portion in portions:
            await _apply(ddl, portion, conversion, writer)
            applied += len(portion)
    return applied


async def _commit_batches(feed: Feed) -> AsyncGenerator[list[Change]]:
    """Yield the changes in order, in batches that end at commit boundaries."""
    portion: list[Change] = []
    async for batch in changes(feed):
        for change in batch:
            if len(portion) >= CHANGES_A_COMMIT and change.timestamp != portion[-1].timestamp:
                yield portion
                portion = []
            portion.append(change)
    if portion:
        yield portion


async def _apply(ddl: Ddl, portion: Sequence[Change], conversion: RowConverter, writer: BulkWriter) -> None:
    before = {change.key: change.before for change in reversed(portion)}.values()
    after = {change.key: change.after for change in portion}.values()
    if len(portion) <= CHANGES_A_COMMIT:
        await _replace_rows(ddl, before, after, conversion, writer)
        return
    # Too large for one commit. Delete all old versions before writing any new ones.
    for chunk in batched(before, CHANGES_A_COMMIT, strict=False):
        await _replace_rows(ddl, chunk, (), conversion, writer)
    for chunk in batched(after, CHANGES_A_COMMIT, strict=False):
        await _replace_rows(ddl, (), chunk, conversion, writer)


async def _replace_rows(
    ddl: Ddl,
    before: Iterable[bytes | None],
    after: Iterable[bytes | None],
    conversion: RowConverter,
    writer: BulkWriter,
) -> None:
    """Delete the `before` rows from the copy and write the `after` rows, in one commit."""
    decode = conversion.decode
    reading = ddl.store.coordinator.begin(Isolation.READ_COMMITTED, read_only=True)
    try:
        old = [decode(data) for data in before if data is not None]
        removed = await _stored(reading, conversion, old)
        new = [decode(data) for data in after if data is not None]
        added = await _new_pairs(reading, conversion, new, removed)
    finally:
        await reading.rollback()
    writes: dict[bytes, bytes | None] = dict.fromkeys(removed.keys() - added.keys())
    writes.update((key, value) for key, value in added.items() if removed.get(key) != value)
    await writer.change(writes)


async def _stored(reading: Transaction, conversion: RowConverter, old: Iterable[Row]) -> dict[bytes, bytes]:
    """The key-value pairs that the copy holds for these rows, including index entries."""
    stored: dict[bytes, bytes] = {}
    keys = [await conversion.key(source) for source in old]
    for key, value in zip(keys, await reading.get_many(keys), strict=True):
        assert value is not None, "the row was copied, or written by an earlier change"
        _, *entries = conversion.pairs(conversion.rows.decode(value))
        stored[key] = value
        stored.update((entry.key, key) for entry in entries)
    return stored


async def _new_pairs(
    reading: Transaction,
    conversion: RowConverter,
    new: Iterable[Row],
    removed: dict[bytes, bytes],
) -> dict[bytes, bytes]:
    """The key-value pairs to write for these rows, given that `removed` is deleted. Raises: 23505."""
    added: dict[bytes, bytes] = {}
    to_check: dict[bytes, tuple[Pair, Row]] = {}
    for source in new:
        row = await conversion.row(source)
        for pair in conversion.pairs(row):
            if pair.key in added:
                raise conversion.duplicate(pair.by, row)
            added[pair.key] = pair.value
            if pair.unique and pair.key not in removed:
                to_check[pair.key] = (pair, row)
    for key, value in zip(to_check, await reading.get_many(list(to_check)), strict=True):
        if value is not None:
            pair, row = to_check[key]
            raise conversion.duplicate(pair.by, row)
    return added
