"""Maps ctids (`types.tid`) to the key spans that contain their rows, for scans with a condition on `ctid`.

Rows have no physical address here, so a ctid is derived from the row's key. If it carries that key, or a number that
determines the key, it maps to a single key. Otherwise it is a digest of the key, which cannot be inverted, so the scan
must read every row whose ctid is a digest.
"""

from __future__ import annotations

from typing import Any

from shardforge.ids import Bounds
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.catalog.descriptors import ROWID_COLUMN, Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.keyspace import Limit, column_of, ctid_column, table_finder
from shardforge.sql.execute.expressions import Layout, compile_expression
from shardforge.sql.execute.searches import operands_of
from shardforge.sql.plan.accesses import Search
from shardforge.sql.plan.table_forms import space_of
from shardforge.sql.types import oids
from shardforge.sql.types.tid import NUMBER_MAX


class CtidSpans:
    """Finds the spans for ctids of one table. The table's `ctid_column`, if any, must be the entire key of `index`."""

    def __init__(self, table: Table, index: Index, search: Search, layout: Layout) -> None:
        self._search, self._value = search, compile_expression(search.value, layout)
        space = self._space = space_of(table, index)
        self._table_of = table_finder([table])
        number = ctid_column(table)
        self._is_numbered = number is not None
        self._digest_spans: list[Bounds] = []
        """The spans of the rows whose ctids are digests of their keys."""
        if number is None or (number != ROWID_COLUMN and space.kind == "colocated"):
            self._digest_spans = space.whole()
        elif number != ROWID_COLUMN:
            self._digest_spans = space.spans(high=Limit(0, inclusive=False))
            if column_of(table, number).type_oid == oids.INT8:
                self._digest_spans += space.spans(low=Limit(NUMBER_MAX, inclusive=False))

    def spans(self, row: Any, ctx: Any) -> list[Bounds]:
        """Return spans that contain the rows with the ctids of the search. The spans can overlap."""
        keys: list[bytes] = []
        may_be_digest = False
        for ctid in operands_of(self._search, self._value(row, ctx)):
            yield_point()
            if not ctid.key:
                may_be_digest |= ctid.key is None
                if self._is_numbered:
                    keys.append(self._space.unique_key((ctid.number,), (ctid.number,)))
            elif not self._space.index.primary:  # a row key cannot be looked up among the entries
                may_be_digest = True
            elif self._table_of(ctid.key) is not None:  # the ctid may come from another table
                keys.append(ctid.key)
        return [(key, key + b"\x00") for key in keys] + (self._digest_spans if may_be_digest else [])
