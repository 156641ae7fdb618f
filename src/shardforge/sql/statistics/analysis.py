"""Computes the statistics of a table and its indexes from a sample of its rows (`sampling.py`).

A sample consists of weighted *blocks* of adjacent rows. Values are compared as *tokens*, which are hashable substitutes
that preserve equality (`columns.tokens_of`).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from itertools import accumulate, pairwise
from typing import Any, Final

from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.catalog.collations import column_order
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.operator_classes import is_inverted
from shardforge.sql.catalog.statistics import ColumnStatistics, IndexStatistics, TableStatistics
from shardforge.sql.execute.context import Row
from shardforge.sql.execute.dml.rowwriter import row_codec, stored_positions
from shardforge.sql.statistics.columns import column_statistics, tokens_of
from shardforge.sql.statistics.distinct import END, Series, distinct_values
from shardforge.sql.statistics.sampling import Sample
from shardforge.sql.types.collation.orders import unrecorded

TARGET: Final = 100
"""The number of most common values, and of histogram buckets, per column."""
_TARGETS_MAX: Final = 3000
"""The total target over all columns. A wide table keeps fewer values, as every node holds all statistics in memory."""


def is_summarized(index: Index) -> bool:
    """Whether an index gets statistics."""
    return not is_inverted(index) and index.state == "public"


def implied_by_columns(statistics: TableStatistics, index: Index) -> IndexStatistics | None:
    """Derive an index's statistics from the column statistics, if a sample could add nothing.

    That is the case for a single column, and for two columns that are unique together and have no NULLs.
    """
    if _is_computed(index):
        return None
    rows, columns = float(round(statistics.rows)), [statistics.columns[part.column_id] for part in index.columns]
    is_key = index.unique and not any(column.null_share for column in columns)
    if len(columns) > 1 + is_key:
        return None
    first = min(rows, max(1.0, columns[0].distinct + (columns[0].null_share > 0)))
    return IndexStatistics(1.0, (first, rows)[-len(columns) :] if is_key else (first,))


def _is_computed(index: Index) -> bool:
    return index.predicate is not None or any(part.expression is not None for part in index.columns)


class Analysis:
    """Computes statistics from one sample. The caller adds expression and partial indexes, which need an evaluator.

    `_rows` holds the rows of all blocks, then the row that follows each block, then the table's first and last rows.
    """

    def __init__(self, table: Table, sample: Sample, only: Collection[int] = ()) -> None:
        """If `only` is given, analyze only the indexes with these oids, and no columns."""
        self._table, self._sample = table, sample
        self._target = max(2, min(TARGET, _TARGETS_MAX // len(table.layouts[-1])))
        self._edges = list(pairwise(accumulate((len(block.rows) for block in sample.blocks), initial=0)))
        stored = [row for block in sample.blocks for row in block.rows]
        self._sampled = len(stored)
        self._following: list[int | None] = []
        for block in sample.blocks:
            self._following.append(None if block.following is None else len(stored))
            stored += [] if block.following is None else [block.following]
        decode = row_codec(table).decode
        self._rows = [decode(row) for row in each([*stored, *sample.ends])]
        self._types = {column.id: column.type_oid for column in table.columns if not column.dropped}
        self._tokens: dict[int, Sequence[Any]] = {}
        """The tokens (see `tokens_of`) of the indexed columns."""
        indexes = [index for index in table.indexes if is_summarized(index) and (not only or index.id in only)]
        indexed = {part.column_id for index in indexes for part in index.columns}
        columns = self._column_statistics(indexed, summarized=not only)
        self.statistics = TableStatistics(sample.rows, columns, {}, table.storage_id)
        self.computed_indexes: list[Index] = []
        for index in indexes:
            if _is_computed(index):
                self.computed_indexes.append(index)
            else:
                self.add_index(index, {})

    def _column_statistics(self, indexed: Collection[int], *, summarized: bool) -> dict[int, ColumnStatistics]:
        default = self._table.text_order or ""
        orders = {one.id: column_order(one.collation, one.type_oid, default) for one in self._table.columns}
        columns: dict[int, ColumnStatistics] = {}
        for attnum, position in stored_positions(self._table).items():
            if attnum in self._types and (summarized or attnum in indexed):
                values = [row[position] for row in self._rows]
                tokens = tokens_of(self._types[attnum], values)
                if summarized:
                    columns[attnum] = self._summary(self._types[attnum], values, tokens, None, orders[attnum])
                if attnum in indexed:
                    self._tokens[attnum] = tokens
        return columns

    def add_index(self, index: Index, functions: Mapping[str, Callable[[Row], Any]]) -> None:
        """Add an index. `functions` maps each of its expression texts to a function of a row, whose errors
        propagate.
        """
        held = None
        if index.predicate is not None:
            holds = functions[index.predicate]
            held = [bool(holds(row)) for row in each(self._rows)]
        columns: list[Sequence[Any]] = []
        expressions: dict[int, ColumnStatistics] = {}
        for position, part in enumerate(index.columns):
            if part.expression is None:
                columns.append(self._tokens[part.column_id])
                continue
            evaluate = functions[part.expression]
            values = [evaluate(row) if held is None or held[at] else None for at, row in enumerate(each(self._rows))]
            columns.append(tokens_of(part.type_oid, values))
            expressions[position] = self._summary(part.type_oid, values, columns[-1], held, unrecorded(part.order))
        share = 1.0 if held is None else self._share(held)
        entries, distinct = float(round(share * self._sample.rows)), [0.0]
        for count in range(1, len(columns) + 1):
            yield_point()
            if index.unique and count == len(columns) and not any(None in column for column in columns):
                found = entries
            else:
                blocks = self._blocks(list(zip(*columns[:count], strict=True)), held)
                found = distinct_values(blocks, independent=self._sample.independent)
            distinct.append(min(entries, max(distinct[-1], found, 1.0)))
        self.statistics.indexes[index.id] = IndexStatistics(share, tuple(distinct[1:]), expressions)

    def _share(self, in_index: list[bool]) -> float:
        """Estimate the fraction of rows in a partial index. Even if the sample has none, the table may have a few."""
        weights = [(block.weight, *edges) for block, edges in zip(self._sample.blocks, self._edges, strict=True)]
        total = sum(weight * (end - start) for weight, start, end in weights)
        found = sum(weight * sum(in_index[start:end]) for weight, start, end in weights)
        if found:
            return found / total
        return 0.5 / self._sampled if 0 < self._sampled < self._sample.rows else 0.0

    def _summary(
        self, type_oid: int, values: Sequence[Any], tokens: Sequence[Any], in_index: list[bool] | None, order: str
    ) -> ColumnStatistics:
        originals = dict(zip(tokens, values, strict=True))
        blocks = self._blocks(tokens, in_index)
        return column_statistics(
            type_oid, blocks, originals, self._target, independent=self._sample.independent, order=order
        )

    def _blocks(self, tokens: Sequence[Any], in_index: list[bool] | None) -> list[Series]:
        """Split per-row tokens into the sample's blocks. `in_index` selects the rows that count, or is None for all."""
        return [
            Series(
                tokens[start:end] if in_index is None else [tokens[at] for at in range(start, end) if in_index[at]],
                block.weight,
                END if following is None else tokens[following] if in_index is None or in_index[following] else None,
            )
            for block, (start, end), following in zip(self._sample.blocks, self._edges, self._following, strict=True)
        ]
