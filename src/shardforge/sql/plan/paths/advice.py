"""The index that would spare a scan most of its rows. EXPLAIN names it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from shardforge.encoding.keys import can_be_key
from shardforge.sql.bind.tree import Expression
from shardforge.sql.catalog.quoting import quote_identifier
from shardforge.sql.plan.comparisons import EQUAL
from shardforge.sql.plan.context import PlanContext
from shardforge.sql.plan.costs import Want
from shardforge.sql.plan.paths.terms import Places, terms_of

_ROWS_MIN: Final = 2000.0
"""A scan of fewer rows takes about a millisecond."""
_GAIN_MIN: Final = 20.0


def advice_for(
    context: PlanContext, places: Places, conditions: Sequence[Expression], want: Want, read: float, loops: float = 1.0
) -> str:
    """A CREATE INDEX with which far fewer than `read` rows would be read in so many `loops`; "" if there is none."""
    if read < _ROWS_MIN:
        return ""
    table = places.scan.table
    names = {column.id: column.name for column in table.columns if can_be_key(column.type_oid)}
    terms = [term for term in terms_of(places, conditions) if term.place in names]
    taken = [term for term in terms if term.strategy == EQUAL]
    columns = {term.place: "" for term in taken}
    wanted = [(places.ordered(key.expression)[0], key) for key in want.order] if want.few else []
    in_order = bool(wanted) and all(place is not None and place.number in names for place, _ in wanted)
    if in_order and not any(term.many for term in taken):
        for place, key in wanted:
            assert place is not None, "all keys are columns"
            columns.setdefault(place.number, " DESC" if key.descending != wanted[0][1].descending else "")
        rows = want.rows
    else:
        ranged = [term for term in terms if term.place not in columns]
        taken += [term for term in ranged if term.place == ranged[0].place]
        columns |= {term.place: "" for term in ranged[:1]}
        rows = context.estimates.table_rows(table) * context.estimates.share([term.condition for term in taken])
    exists = any([part.column_id for part in index.columns[: len(columns)]] == [*columns] for index in table.indexes)
    if exists or max(rows, 1.0) * loops * _GAIN_MIN > read:
        return ""
    listed = ", ".join(quote_identifier(names[attnum]) + way for attnum, way in columns.items())
    return f"CREATE INDEX ON {quote_identifier(table.name)} ({listed})"
