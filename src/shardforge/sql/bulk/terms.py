"""The entries of many rows in an inverted index, one for each term of a value, as `IndexWriter` makes them one by one.

Terms come again and again, so the key of each is made once a block. What follows it, the row's key columns, is made a
column at a time. PURE.
"""

from __future__ import annotations

from collections.abc import Mapping

import pyarrow as pa
import pyarrow.compute as pc

from shardforge.sql.bulk.entries import EntryMaker, joined_columns, parts_of, python_values
from shardforge.sql.catalog.descriptors import Index, Table
from shardforge.sql.catalog.keyspace import IndexSpace, column_of
from shardforge.sql.catalog.operator_classes import term_classes
from shardforge.sql.functions.inverted import term_class
from shardforge.storage.rows.rowblocks import Column, Mask, no_rows


class TermMaker:
    """Makes the keys of one inverted index's entries. Not for expressions and predicates."""

    def __init__(self, table: Table, index: Index) -> None:
        self._ids = [part.column_id for part in index.columns]
        self._oids = [column_of(table, column).type_oid for column in self._ids]
        self._terms = [term_class(name, oid).terms for name, oid in term_classes(index)]
        self._head = IndexSpace(table, index).unique_key
        self._primary = parts_of(table, table.indexes[0])

    def entries(self, block: Mapping[int, Column], row_keys: pa.Array) -> tuple[pa.Array, pa.Array, Mask]:
        """The keys of all entries, what they hold, and a mask that lets them come again."""
        keys, rows = self.terms(block, len(row_keys))
        return keys, row_keys.take(pa.array(rows, pa.int64())), no_rows(len(rows))

    def terms(self, block: Mapping[int, Column], count: int) -> tuple[pa.Array, list[int]]:
        """The keys of all entries, and the number of each one's row."""
        heads: list[bytes] = []
        places: list[int] = []
        rows: list[int] = []
        for number, (column, oid, terms_of) in enumerate(zip(self._ids, self._oids, self._terms, strict=True)):
            known: dict[bytes, int] = {}
            for row, value in enumerate(python_values(block[column], oid)):
                if value is None:
                    continue
                terms = set(terms_of(value))
                for term in terms:
                    place = known.get(term)
                    if place is None:
                        place = known[term] = len(heads)
                        heads.append(self._head((number, term), ()))
                    places.append(place)
                rows.extend([row] * len(terms))
        of_row = pa.array(rows, pa.int64())
        head = pa.array(heads, pa.binary()).take(pa.array(places, pa.int64()))
        tail = joined_columns(block, self._primary, count).take(of_row)
        return pc.binary_join_element_wise(head, tail, b""), rows


def maker_of(table: Table, index: Index) -> EntryMaker | TermMaker:
    """The maker of the entries of an index."""
    return TermMaker(table, index) if index.inverted else EntryMaker(table, index)
