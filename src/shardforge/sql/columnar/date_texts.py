"""Translates to_char on dates and timestamps to DuckDB's SQL, for templates that use only common fields."""

from __future__ import annotations

from typing import Final

from shardforge.sql.columnar.values import quoted
from shardforge.sql.functions.datetime.template import DAYS, MONTHS, NodeKind, TemplateNode, parse_template

_DATE_FIELDS: Final = {
    "YYYY": (4, "part_of_date('year', {0})"),
    "YYY": (3, "part_of_date('year', {0}) % 1000"),
    "YY": (2, "part_of_date('year', {0}) % 100"),
    "Y": (1, "part_of_date('year', {0}) % 10"),
    "IYYY": (4, "part_of_date('isoyear', {0})"),
    "IW": (2, "part_of_date('week', {0})"),
    "ID": (1, "part_of_date('isodow', {0})"),
    "MM": (2, "part_of_date('month', {0})"),
    "DD": (2, "part_of_date('day', {0})"),
    "DDD": (3, "part_of_date('doy', {0})"),
    "D": (1, "part_of_date('dow', {0}) + 1"),
    "Q": (1, "part_of_date('quarter', {0})"),
    "WW": (2, "(part_of_date('doy', {0}) - 1) // 7 + 1"),
    "W": (1, "(part_of_date('day', {0}) - 1) // 7 + 1"),
}
"""The width in digits and the SQL expression of each field."""
_TIME_FIELDS: Final = {
    "HH24": (2, "part_of_date('hour', {0})"),
    "HH12": (2, "(part_of_date('hour', {0}) + 11) % 12 + 1"),
    "HH": (2, "(part_of_date('hour', {0}) + 11) % 12 + 1"),
    "MI": (2, "part_of_date('minute', {0})"),
    "SS": (2, "part_of_date('second', {0})"),
    "MS": (3, "part_of_date('microseconds', {0}) % 1000000 // 1000"),
    "US": (6, "part_of_date('microseconds', {0}) % 1000000"),
}
_NAMES: Final = {
    "MONTH": (MONTHS, "part_of_date('month', {0})"),
    "MON": (MONTHS, "part_of_date('month', {0})"),
    "DAY": (DAYS, "part_of_date('dow', {0}) + 1"),
    "DY": (DAYS, "part_of_date('dow', {0}) + 1"),
}


def written(timestamp: str, template: str, *, is_date: bool = False) -> str | None:
    """Translate to_char, or return None for an unsupported field. If `is_date`, time fields are unsupported."""
    nodes = parse_template(template)
    if not any(node.kind is NodeKind.FIELD for node in nodes):  # without a field, NULL input would not give NULL
        return None
    parts: list[str] = []
    for node in nodes:
        if node.kind is not NodeKind.FIELD:
            parts.append(quoted(node.text))
            continue
        part = None if node.ordinal else _field(node, is_date=is_date)
        if part is None:
            return None
        parts.append(part.format(timestamp))
    return f"({' || '.join(parts)})"


def _field(node: TemplateNode, *, is_date: bool) -> str | None:
    if node.name in _NAMES:
        names, number = _NAMES[node.name]
        if node.name in ("MON", "DY"):
            names = [name[:3] for name in names]
        elif not (node.fill or node.translated):
            names = [f"{name:<9}" for name in names]
        if node.text.isupper() or node.text.islower():
            names = [name.upper() if node.text.isupper() else name.lower() for name in names]
        return f"([{', '.join(map(quoted, names))}])[{number}]"
    found = _DATE_FIELDS.get(node.name) or (None if is_date else _TIME_FIELDS.get(node.name))
    if found is None:
        return None
    digits, number = found
    return f"printf('%{'' if node.fill else f'0{digits}'}d', ({number})::BIGINT)"
