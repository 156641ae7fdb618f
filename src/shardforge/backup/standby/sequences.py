"""Advances a promoted standby's sequences past the values that the primary has already used.

A standby cluster applies the primary's backups. If it is promoted to an earlier time, or with `--now`, some backups
stay unapplied, but clients may have seen sequence values from them. So the promotion reads each sequence's *position*
(its stored last value) from those backups. Every position that was ever written counts, even if the sequence was later
dropped, altered or restarted.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable
from contextlib import aclosing

from shardforge.backup.state import Changes, Rows, UnreadableError, Versions
from shardforge.encoding.keys import prefix_end
from shardforge.scheduler.yielding import each, run_preemptible
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.descriptors import Sequence
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.catalog.stored_rows import stored_rows

log = logging.getLogger("shardforge.standby")


async def advanced_positions(catalog: CatalogStore, later: Iterable[Changes], damaged: Collection[str]) -> Versions:
    """Return the rows that advance this cluster's sequences past every position in the `later` backups.

    The backups must be in order. Those whose folder is in `damaged` are read as far as possible.
    """
    await catalog.catch_up()
    [rows] = await stored_rows(catalog.coordinator, codec.SEQUENCE_PREFIX)
    furthest = await run_preemptible(_Furthest, catalog, dict(rows))
    for changes in later:
        for start, take in ((codec.CATALOG_PREFIX, furthest.name), (codec.SEQUENCE_PREFIX, furthest.move)):
            try:
                async with aclosing(changes.written((start, prefix_end(start)))) as parts:
                    async for part in parts:
                        await run_preemptible(take, part)
            except UnreadableError as error:
                if error.folder not in damaged:
                    raise
                log.warning("sequences may repeat numbers of backup %s: %s", error.folder, error.message)
    return furthest.moved


class _Furthest:
    """Tracks the furthest position of each sequence. Its methods are preemptible."""

    def __init__(self, catalog: CatalogStore, own: dict[bytes, bytes]) -> None:
        self.moved: Versions = {}
        self._own = own
        relations = (one for database in catalog.databases() for one in catalog.current(database.name).relations())
        self._by_id = {one.id: one for one in each(list(relations)) if isinstance(one, Sequence)}
        self._by_key = {_key_of(one): one for one in self._by_id.values()}

    def name(self, descriptors: Rows) -> None:
        """Record the keys under which later descriptors store each sequence.

        ALTER SEQUENCE and TRUNCATE assign new keys.
        """
        for _, row in each(descriptors):
            found = codec.decode_row(row)[1]
            if isinstance(found, Sequence) and found.id in self._by_id:
                self._by_key[_key_of(found)] = self._by_id[found.id]

    def move(self, positions: Rows) -> None:
        """Keep each position that is further than the best known one."""
        for key, row in each(positions):
            if (sequence := self._by_key.get(key)) is not None:
                own = _key_of(sequence)
                if _is_beyond(sequence, row, self.moved.get(own) or self._own.get(own)):
                    self.moved[own] = row


def _key_of(sequence: Sequence) -> bytes:
    return codec.sequence_key(sequence.storage_id)


def _is_beyond(sequence: Sequence, row: bytes, own: bytes | None) -> bool:
    new = codec.decode_position(row)
    old = codec.Position(sequence.start, called=False) if own is None else codec.decode_position(own)
    is_valid = sequence.minimum <= new.last <= sequence.maximum
    return is_valid and (new.last * sequence.increment, new.called) > (old.last * sequence.increment, old.called)
