"""The worker job that validates a constraint on a large table's existing rows, as for ALTER TABLE ADD CONSTRAINT.

It reads only the columns that the constraint uses, from checkpoints of the shards (`stored`). The job never reports a
violation itself. For each combination of values that it cannot prove valid, it sends one row to the node. The node
checks these *suspects* with the row-by-row code that it uses for small tables, so the errors are the same.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator, Mapping
from contextlib import closing
from typing import Final

import numpy as np

from shardforge import limits
from shardforge.sql.bulk.conversions import converted
from shardforge.sql.bulk.distinct import distinct
from shardforge.sql.bulk.entries import EntryMaker
from shardforge.sql.bulk.messages import CheckRequest, Suspects
from shardforge.sql.bulk.stored import blocks_of, portions, present, stored_rows
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.catalog.missing import missing_values
from shardforge.storage.rows.rowblocks import BlockReader, Column, Mask, no_rows

ROWS_AT_ONCE: Final = limits.declare(__name__, "ROWS_AT_ONCE", 1 << 16, small=4)
"""The number of rows per batch of expression evaluation."""
KEYS_AT_ONCE: Final = limits.declare(__name__, "KEYS_AT_ONCE", 1 << 20, small=8)
"""The number of rows whose distinct foreign keys are looked up in one batch."""


class Checking:
    """Scans stored rows for possible violations of a constraint."""

    def __init__(self, request: CheckRequest) -> None:
        self._steps = _suspects(request)

    def suspects(self) -> Suspects:
        """Continue reading until there are suspects or one block is done."""
        rows = next(self._steps, None)
        return Suspects(rows or [], done=rows is None)

    def close(self) -> None:
        """Close the shard checkpoints."""
        self._steps.close()


def _suspects(request: CheckRequest) -> Generator[list[bytes]]:
    table, columns, test = request.table, request.formula.columns, _test_of(request)
    reader = BlockReader(table.layouts, missing_values(table), dict(columns))
    types = dict(table.layouts[-1])
    with closing(stored_rows(request.copies, table, request.timestamp, request.spans)) as stored:
        for number, block in enumerate(blocks_of(stored, reader, KEYS_AT_ONCE if request.refers else ROWS_AT_ONCE)):
            if number:
                yield []
            if len(block.keys):
                yield from test({at: converted(block.columns[at], types[at], oid) for at, oid in columns})


def _test_of(request: CheckRequest) -> Callable[[Mapping[int, Column]], Iterator[list[bytes]]]:
    if request.refers is not None:
        return lambda block: _dangling(request, block)
    if request.not_null:
        return lambda block: _null_suspects(request, block)
    from shardforge.sql.bulk.evaluation import Evaluator  # imports the executor, which is slow to load

    return Evaluator(request.formula, request.settings).broken


def _null_suspects(request: CheckRequest, block: Mapping[int, Column]) -> Iterator[list[bytes]]:
    [(attnum, column)] = block.items()
    if column.nulls is not None and column.nulls.any():
        yield from portions({attnum: column.taken(np.flatnonzero(column.nulls)[:1])}, request.formula.columns)


def _dangling(request: CheckRequest, block: Mapping[int, Column]) -> Iterator[list[bytes]]:
    """Yield one row for each distinct foreign key value that was not found in the referenced index.

    A value that contains a NULL references nothing, and is yielded only if it violates MATCH FULL.
    """
    refers = request.refers
    assert refers is not None, "the constraint is a foreign key"
    firsts, _ = distinct(list(block.values()))
    nulls = np.array([no_rows(len(firsts)) if c.nulls is None else c.nulls[firsts] for c in block.values()])
    is_valid: Mask = nulls.sum(axis=0) >= (len(block) if refers.key.match_full else 1)
    complete = np.flatnonzero(~nulls.any(axis=0))
    if refers.copies and len(complete):
        pairs = zip(refers.key.columns, refers.key.target_columns, strict=True)
        sought = {target_id: Column(block[column_id].taken(firsts[complete]).values) for column_id, target_id in pairs}
        keys = EntryMaker(refers.target, refers.index).keys(sought, len(complete))[0]
        space = IndexSpace(refers.target, refers.index)
        is_valid[complete] = present(keys, refers.copies, space, request.timestamp, refers.rows)
    return portions({at: column.taken(firsts[~is_valid]) for at, column in block.items()}, request.formula.columns)
