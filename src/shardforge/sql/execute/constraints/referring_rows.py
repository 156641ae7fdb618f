"""Finds and locks the rows of one table or partition that reference given keys, by index or by full scan.

`key_actions` uses this after a referenced key is deleted or updated. The search uses a snapshot taken after the keys
were locked, so it misses no row that committed in the meantime. Under REPEATABLE READ, the latest committed state is
searched too, and a row that is missing from the transaction's snapshot causes a serialization failure.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Mapping, Sequence
from contextlib import closing
from itertools import chain
from typing import Any

from shardforge.ids import Bounds
from shardforge.scheduler.hashtables import table_for
from shardforge.scheduler.yielding import each
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.operator_classes import is_inverted
from shardforge.sql.catalog.table_parts import ForeignKey
from shardforge.sql.execute.constraints.key_types import KeyTypes, Values
from shardforge.sql.execute.context import BATCH_ROWS, Row, Run, portions
from shardforge.sql.execute.dml.rowwriter import RowWriter
from shardforge.sql.execute.operators.shared_keys import share_keys
from shardforge.sql.execute.spilling.spools import KeySet
from shardforge.sql.plan.table_forms import space_of
from shardforge.sql.types.collation.values import keys_in
from shardforge.storage.rows.rowcodec import picker
from shardforge.txn.coordinator import Isolation, LockStrength, WaitPolicy
from shardforge.txn.remote_filter import filter_of_owner

Found = tuple[int, bytes, Row]
"""A referencing row: the index of the key that it references, its row key, and its values."""


class ReferringRows:
    """Finds the rows in the table of `writer` that reference `target` through a foreign key."""

    def __init__(self, writer: RowWriter, key: ForeignKey, target: Table) -> None:
        self._writer = writer
        self._key = key
        self._pick = picker([writer.position[attnum] for attnum in key.columns])
        self._types = KeyTypes(writer.table, key, target)
        index = _index_on(writer.table, key)
        self._index = index if index is not None and self._types.searches(index) else None
        self.reads_all = self._index is None

    async def locked(self, keys: Sequence[Values], run: Run, strength: LockStrength) -> Sequence[Found]:
        """Lock and return every row that references one of the keys."""
        key_indexes = table_for(len(keys))
        key_indexes.update((self._types.identity(key), position) for position, key in enumerate(each(keys)))
        while True:
            candidates = await self._candidates(keys, key_indexes, run)
            if run.transaction.isolation is not Isolation.READ_COMMITTED:
                both = chain(portions(candidates), portions(await self._newest(keys, key_indexes, run)))
                candidates = run.spools.of(chain.from_iterable(map(KeySet(run.spools).fresh, both)))
            found = await self._lock(candidates, key_indexes, run, strength)
            if found is not None:
                return found
            run.transaction.begin_statement()

    async def _lock(
        self, candidates: Sequence[bytes], key_indexes: Mapping[Any, int], run: Run, strength: LockStrength
    ) -> Sequence[Found] | None:
        """Lock the candidates. Returns None if one has changed, but still locks them all so that a retry progresses."""
        found: Sequence[Found] = []
        changed = False
        for batch in portions(candidates, BATCH_ROWS):
            referring: list[Found] = []
            if strength is LockStrength.KEY_SHARE:
                held = await share_keys(batch, WaitPolicy.FOUND, [self._writer.table], run)
            else:
                held = await run.transaction.lock(batch, strength, WaitPolicy.FOUND)
            for lock in each(held):
                changed = changed or lock.changed
                if lock.value is not None and not changed:
                    row = self._writer.decode(lock.value)
                    if (position := key_indexes.get(self._referred(row))) is not None:
                        referring.append((position, lock.key, row))
            found = run.spools.extended(found, referring)
        return None if changed else found

    def _referred(self, row: Row) -> Values:
        """Return the normalized foreign key values of a referencing row."""
        return self._types.identity(self._types.to_target(self._pick(row)))

    async def _newest(self, keys: Sequence[Values], wanted: Container[Any], run: Run) -> Sequence[bytes]:
        """Find the referencing rows in the latest committed state, regardless of the transaction's snapshot."""
        reader = run.exec.coordinator.begin(Isolation.READ_COMMITTED, read_only=True)
        own = run.reader
        try:
            run.reader = reader
            return await self._candidates(keys, wanted, run)
        finally:
            run.reader = own
            await reader.rollback()

    async def _candidates(self, keys: Sequence[Values], key_indexes: Container[Any], run: Run) -> Sequence[bytes]:
        """Return the row keys of the rows that reference one of the keys."""
        found: Sequence[bytes] = []
        index, writer = self._index, self._writer
        owns = writer.primary.owner() if index is None else None
        sieve = filter_of_owner(writer.primary) if index is None else None
        for spans in [writer.primary.whole()] if index is None else self._spans(index, keys):
            with closing(run.transaction.open_scan(spans, reverse=False, remote_filter=sieve)) as scan:
                while (chunk := await scan.next(BATCH_ROWS)) is not None:
                    if index is not None:
                        batch = [key if index.primary else value for key, value in chunk]
                    else:
                        own = (pair for pair in each(chunk) if owns is None or owns(pair[0]))
                        batch = [key for key, value in own if self._referred(writer.decode(value)) in key_indexes]
                    found = run.spools.extended(found, batch)
        return found

    def _spans(self, index: Index, keys: Sequence[Values]) -> Iterator[list[Bounds]]:
        """Yield the index spans that contain the entries for the keys, in batches of one scan each."""
        space = space_of(self._writer.table, index)
        order = {attnum: position for position, attnum in enumerate(self._key.columns)}
        columns = index.columns[: len(self._key.columns)]
        leading = [order[part.column_id] for part in columns]
        orders, types = [part.recorded_sort_keys for part in columns], [part.type_oid for part in columns]
        keyed = keys_in(orders, types) if any(orders) else None
        spans: list[Bounds] = []
        for item in each(keys):
            sought = self._types.sought(item)
            if sought is None:
                continue
            values = [sought[position] for position in leading]
            if keyed is not None:
                values = keyed(values)
            spans += space.spans(values, shard=[sought[order[attnum]] for attnum in space.shard_key] or None)
            if len(spans) >= BATCH_ROWS:
                yield spans
                spans = []
        if spans:
            yield spans


def _index_on(source: Table, key: ForeignKey) -> Index | None:
    """Return an index whose leading columns are the foreign key's, in any order, and that needs no other shard key."""
    key_columns = set(key.columns)
    for index in source.indexes:
        leading = {part.column_id for part in index.columns[: len(key_columns)]}
        usable = index.state == "public" and index.predicate is None and not is_inverted(index) and index.is_usable
        if usable and leading == key_columns and key_columns.issuperset(space_of(source, index).shard_key):
            return index
    return None
