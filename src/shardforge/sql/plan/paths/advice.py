"""Suggests an index that would let a scan skip most of its rows. EXPLAIN prints it as a ready-to-run statement.

A plan serves all values of its parameters, so it only holds candidates. EXPLAIN judges them by the values at hand.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

from shardforge.encoding.keys import can_be_key
from shardforge.sql import pgdata
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import Expression
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index, IndexColumn
from shardforge.sql.catalog.quoting import quote_identifier
from shardforge.sql.catalog.snapshot import TEMPORARY_PREFIX, CatalogSnapshot
from shardforge.sql.pgdata import EQUAL
from shardforge.sql.plan.accesses import Advice
from shardforge.sql.plan.comparisons import as_comparison, without_relabel
from shardforge.sql.plan.constants import with_values
from shardforge.sql.plan.context import PlanContext
from shardforge.sql.plan.costs import Requirements
from shardforge.sql.plan.estimate import Estimates
from shardforge.sql.plan.paths.terms import KeyColumns, terms_of

_ROWS_MIN: Final = 2000.0
"""No index is suggested for a scan of fewer rows, which takes only about a millisecond."""
_GAIN_MIN: Final = 20.0
_FUNCTIONS: Final = {"lower": "lower", "upper": "upper", "btrim1": "btrim", "md5_text": "md5"}
_OPERATORS: Final = {"jsonb_object_field": "->", "jsonb_object_field_text": "->>"}
"""The functions and operators allowed in a suggested index, by `prosrc`. They are immutable and never fail."""
_PARAMETER_KEY: Final = re.compile("\x01(-?[0-9]+)\x01")
"""Stands for a JSON key that is a parameter, until EXPLAIN replaces it. Other keys are printable."""


def advice_for(
    context: PlanContext,
    places: KeyColumns,
    conditions: Sequence[Expression],
    want: Requirements,
    read: float,
    loops: float = 1.0,
) -> tuple[Advice, ...]:
    """Return an index that may read far fewer than `read` rows in `loops` scans, or () if there is none.

    The result omits the table name, because a plan survives a schema rename and is shared with other tenants.
    """
    if read < _ROWS_MIN:
        return ()
    table = places.scan.table
    names = {column.id: _quoted(column.name) for column in table.columns if can_be_key(column.type_oid)}
    conditions = [walk.rewrite(one, _with_marked_key) if as_comparison(one) else one for one in conditions]
    if computed := _computed_keys(places, conditions):
        places = KeyColumns(places.scan, context.catalog)  # the planner must not find indexes that do not exist
        names |= {places.add(part).number: f"({part.expression})" for part in computed}
    terms = [term for term in terms_of(places, conditions) if term.place in names]
    used_terms = [term for term in terms if term.strategy == EQUAL]
    columns = {term.place: "" for term in used_terms}
    order_keys = [(places.ordered(key.expression)[0], key) for key in want.order] if want.few else []
    in_order = bool(order_keys) and all(place is not None and place.number in names for place, _ in order_keys)
    if in_order and not any(term.many for term in used_terms):
        for place, key in order_keys:
            assert place is not None, "all keys are columns"
            columns.setdefault(place.number, " DESC" if key.descending != order_keys[0][1].descending else "")
        rows, used_terms = want.rows, []
    else:
        ranged = [term for term in terms if term.place not in columns]
        used_terms += [term for term in ranged if term.place == ranged[0].place]
        columns |= {term.place: "" for term in ranged[:1]}
        rows = 1.0
    exists = any(_keys_of(index, places)[: len(columns)] == [*columns] for index in table.indexes)
    if exists or not columns or max(rows, 1.0) * loops * _GAIN_MIN > read:
        return ()
    keys = tuple([names[place] + direction for place, direction in columns.items()])
    share_max = read / (loops * _GAIN_MIN * context.estimates.table_rows(table)) if used_terms else 1.0
    return (Advice(keys, tuple([term.condition for term in used_terms]), share_max),)


def suggested_keys(candidates: Sequence[Advice], estimates: Estimates, values: Sequence[Any] | None) -> tuple[str, ...]:
    """Return the keys of the first candidate that would pay off for these values of the parameters, or ()."""
    for keys, conditions, share_max in candidates:
        if estimates.share([with_values(one, values) if values else one for one in conditions]) <= share_max:
            return _with_json_keys(keys, values)
    return ()


def _with_marked_key(part: Any) -> Expression | None:
    """Replace a JSON operator's key by a constant if it is a parameter, so that an index expression can match it."""
    match part:
        case tree.Call(proc=proc, args=(document, tree.Param(index=index, type=oid))):
            if (row := pgdata.proc_by_oid(proc)) is not None and row.prosrc in _OPERATORS:
                key = tree.Const(f"\x01{index}\x01", oid)
                return replace(part, args=(walk.rewrite(document, _with_marked_key), key))
    return None


def _keys_of(index: Index, places: KeyColumns) -> list[int]:
    return [part.column_id or place for part, place in zip(index.columns, places.of_index(index), strict=True)]


def _computed_keys(places: KeyColumns, conditions: Sequence[Expression]) -> list[IndexColumn]:
    """Return the expressions over the scan's columns in equalities. Each is bound again like an index expression."""
    equalities = [one for one in map(as_comparison, conditions) if one is not None and one.strategy == EQUAL]
    sides = [side for one in equalities for side in (one.left, one.right) if isinstance(side, tree.Call)]
    return [IndexColumn(0, text, side.type) for side in sides if (text := _text_of(side, places.scan))]


def _text_of(expression: Expression, scan: tree.Scan) -> str:
    """Format an expression on one column as SQL. Returns "" if it is not allowed in a suggested index."""
    match without_relabel(expression):
        case tree.ColumnRef(column=column):
            attnum = dict(scan.columns).get(column)
            return next((_quoted(one.name) for one in scan.table.columns if one.id == attnum and not one.hidden), "")
        case tree.Call(proc=proc, args=(first, *others)):
            row, inner = pgdata.proc_by_oid(pgdata.without_ctype(proc)), _text_of(first, scan)
            if row is None or not inner:
                return ""
            if row.prosrc in _FUNCTIONS:
                return f"{_FUNCTIONS[row.prosrc]}({inner})"
            if row.prosrc in _OPERATORS and isinstance(key := others[0], tree.Const) and isinstance(key.value, str):
                is_plain = _is_plain(key.value) or _PARAMETER_KEY.fullmatch(key.value)
                return f"{inner} {_OPERATORS[row.prosrc]} '{key.value}'" if is_plain else ""
    return ""


def _is_plain(key: object) -> bool:
    return isinstance(key, str) and key.isprintable() and not set(key) & {"'", "\\"}


def _with_json_keys(keys: tuple[str, ...], values: Sequence[Any] | None) -> tuple[str, ...]:
    """Insert the values of parameters into suggested keys. Returns () if one is unknown or would need escaping."""
    given = dict(enumerate(values or ())) | dict(enumerate(values or (), -len(values or ())))
    if not all(_is_plain(given.get(int(index))) for key in keys for index in _PARAMETER_KEY.findall(key)):
        return ()
    return tuple([_PARAMETER_KEY.sub(lambda found: given[int(found[1])], key) for key in keys])


def has_constants(keys: Sequence[str]) -> bool:
    """Whether suggested keys contain a constant from the statement. Such a constant can only be a JSON key."""
    return any(key.startswith("(") and "'" in key for key in keys)


def create_index(table: Table, keys: Sequence[str], catalog: CatalogSnapshot) -> str:
    """Format the CREATE INDEX statement on one line. It names the same table under any search path."""
    schema, name = catalog.qualified_name(table)
    relation = f"{'pg_temp' if schema.startswith(TEMPORARY_PREFIX) else _quoted(schema)}.{_quoted(name)}"
    return f"CREATE INDEX ON {relation} ({', '.join(keys)}); -- in database {_quoted(catalog.database.name)}"


def _quoted(name: str) -> str:
    """Quote a name, escaping control characters. A newline would end the comment, and others are lost when pasted."""
    if name.isprintable():
        return quote_identifier(name)
    escaped = "".join([one if one.isprintable() and one != "\\" else f"\\+{ord(one):06X}" for one in name])
    return f"U&{quote_identifier(escaped)}"
