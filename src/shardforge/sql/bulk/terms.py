"""Encodes the inverted index entries of many rows at once, for the workers that load tables and build indexes. PURE.

An inverted index has one entry per *term* of a value, such as each element of an array. The keys must equal those that
`IndexWriter` builds row by row. Values and terms repeat often, so the terms of each value and the key of each term are
computed once per block of rows. The suffix after the term, which ends with the row's primary key, is encoded a column
at a time.
"""

from __future__ import annotations

from collections.abc import Mapping

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from shardforge.sql.bulk.distinct import Coded, Places
from shardforge.sql.bulk.entries import NOTHING_COMPUTED, EntryMaker, indexed_values, joined_columns, parts_of
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.catalog.operator_classes import is_inverted
from shardforge.storage.rows.rowblocks import Column, Mask, binary, no_rows


class TermMaker:
    """Encodes the keys of one inverted index's entries."""

    def __init__(self, table: Table, index: Index) -> None:
        self._table = table
        self._parts = index.columns
        self._space = space = IndexSpace(table, index)
        self._terms = [one.keys for one in space.classes]
        self._prefixes = [space.term_keys(number) for number in range(len(self._terms))]
        self._primary = parts_of(table, table.indexes[0])

    def entries(
        self, block: Mapping[int, Column], row_keys: pa.Array, computed: Mapping[int, Coded] = NOTHING_COMPUTED
    ) -> tuple[pa.Array, pa.Array, Mask]:
        """Return the keys and values of all entries, and an all-false uniqueness mask."""
        keys, rows = self.terms(block, len(row_keys), computed)
        return keys, row_keys.take(pa.array(rows)), no_rows(len(rows))

    def terms(
        self, block: Mapping[int, Column], count: int, computed: Mapping[int, Coded] = NOTHING_COMPUTED
    ) -> tuple[pa.Array, Places]:
        """Return the keys of all entries, and the row number of each. Within one column, row numbers ascend."""
        values = [indexed_values(self._table, part, block, computed.get(at)) for at, part in enumerate(self._parts)]
        digests = [
            binary([self._space.digest(number, value) for value in coded.values]).take(pa.array(coded.codes))
            for number, coded in enumerate(values[: self._space.repeated])
        ]
        suffixes = joined_columns(block, self._primary, count)
        if digests:
            suffixes = pc.binary_join_element_wise(*digests, suffixes, b"")
        keys, rows = [], []
        for number, coded in enumerate(values):
            prefixes, row_numbers = self._of_column(number, coded)
            keys.append(pc.binary_join_element_wise(prefixes, suffixes.take(pa.array(row_numbers)), b""))
            rows.append(row_numbers)
        return pa.concat_arrays(keys), np.concatenate(rows)

    def _of_column(self, number: int, coded: Coded) -> tuple[pa.Array, Places]:
        """Return the key prefix through the term for each entry of one column, and the entry's row number."""
        terms_of = self._terms[number]
        terms: list[bytes] = []
        ends = [0]
        for value in coded.values:
            if value is not None:
                terms += dict.fromkeys(terms_of(value))
            ends.append(len(terms))
        dictionary = binary(terms).dictionary_encode()
        prefixes = binary(self._prefixes[number].keys(dictionary.dictionary.to_pylist(), b""))
        lists = pa.ListArray.from_arrays(pa.array(ends, pa.int32()), dictionary.indices).take(pa.array(coded.codes))
        return prefixes.take(lists.flatten()), pc.list_parent_indices(lists).to_numpy()


def maker_of(table: Table, index: Index) -> EntryMaker | TermMaker:
    """Return the entry encoder for an index."""
    return TermMaker(table, index) if is_inverted(index) else EntryMaker(table, index)
