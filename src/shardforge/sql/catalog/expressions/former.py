"""Reads the legacy format of stored expressions, in which releases up to 0.6.0 embedded oids in the SQL text.

Data directories and backups contain this format until `ddl.definition_upgrade` has run. Unqualified names in it always
refer to built-in objects.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from shardforge.sql import pgdata
from shardforge.sql.catalog.bindings import Binding, Sort
from shardforge.sql.catalog.descriptors import Table, fields_of
from shardforge.sql.catalog.expressions.form import STORED_ROW, WHOLE_ROW
from shardforge.sql.catalog.extensions import STORED_EXTENSION, STORED_NEWER
from shardforge.sql.catalog.object_names import objects_named, visible_objects
from shardforge.sql.catalog.quoting import quote_identifier, quote_literal
from shardforge.sql.catalog.routines import STORED_ROUTINE
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.typenames import (
    STORED_DOMAIN,
    TYPE_BY_OID,
    hidden_schema,
    newer_name,
    routine_name,
    visible_types,
)
from shardforge.sql.types.array import format_array, parse_array
from shardforge.sql.types.registry import STORED_COMPOSITE, STORED_ENUM, STORED_RANGE, type_named

STORED_FIELD: Final = re.compile(r"pg_catalog\.field_(\d+)_(\d+)_(\d+)_(-?\d+)")
"""Matches a field name, which encodes the composite type and the field's position, type and modifier."""
ROUTINE: Final = re.compile(rf"{re.escape(STORED_ROUTINE)}(\d+)_\d+")
"""Matches the name of a user-defined function, which encodes its oid and the call's result type."""
_FIELD: Final = re.compile(f'"{STORED_FIELD.pattern}"')
_OPERATOR: Final = re.compile(rf"OPERATOR\({re.escape(STORED_EXTENSION)}(\d+)\.([^)]+)\)")
_NEWER: Final = re.compile(rf"{re.escape(STORED_NEWER)}(\d+)")
_LABEL: Final = re.compile(r"(?<!')'([^']*)'::float8(\[\])?::" + re.escape(STORED_ENUM) + r"(\d+)")
_REG_CONSTANT: Final = re.compile(r"(?<!')'(\d+)'::(reg(?!role)[a-z]+)")
_READ_AS_JSON: Final = ("json_array", "json_exists", "json_query", "json_value")
"""A user-defined function with one of these names must be quoted, or a call could parse as SQL/JSON."""
_TYPES: Final = "|".join(map(re.escape, (STORED_ENUM, STORED_RANGE, STORED_COMPOSITE, STORED_EXTENSION)))
_OIDS: Final = re.compile(
    r"(')(\d+)(?='::reg[a-z]+)"
    r'|(pg_catalog\.")(\d+)(?=:[adn]:)'
    rf"|({_TYPES})(\d+)"
    rf"|({re.escape(STORED_DOMAIN)}|{re.escape(STORED_ROUTINE)})(\d+_\d+)"
)
"""Matches a prefix and the oids after it: reg* constants, collations, types, and functions with their result types."""
_IN_ARRAY: Final = re.compile(r"(?<!')('(?:\[[-\d:\[\]]+=)?)(\{[-\d{},NUL]*\})(?='::reg(?!role)[a-z]+\[\])")
"""Matches the bounds and the elements of an array constant of a reg type."""


def stored_field(composite: int, position: int, type_oid: int, typmod: int) -> str:
    """The legacy spelling of a composite type's field."""
    return f"pg_catalog.field_{composite}_{position}_{type_oid}_{typmod}"


def _has_oids(text: str) -> bool:
    return "pg_catalog." in text or "'::reg" in text


def embedded_bindings(text: str) -> Iterator[Binding]:
    """The bindings that correspond to the oids embedded in a text."""
    if not _has_oids(text):
        return
    yield from (Binding(Sort.FUNCTION, (), oid=int(match[1])) for match in ROUTINE.finditer(text))
    for oid in (int(match[1]) for pattern in (TYPE_BY_OID, _FIELD) for match in pattern.finditer(text)):
        yield Binding(Sort.TYPE if pgdata.proc_by_oid(oid) is None else Sort.FUNCTION, (), oid=oid)
    yield from (Binding(Sort.COLLATION, (), oid=oid) for oid in objects_named(text))
    for match in _REG_CONSTANT.finditer(text):
        if (kind := type_named(match[2])) is not None:
            yield Binding(Sort.CONSTANT, (), (kind.oid,), oid=int(match[1]))


def renumbered_text(text: str, used: Callable[[int], int], mentioned: Callable[[int], int]) -> str:
    """Replace the oids in a text. `mentioned` maps the elements of array constants, and `used` all other oids."""

    def changed(match: re.Match[str]) -> str:
        prefix, oids = (str(group) for group in match.groups() if group)
        return prefix + "_".join(str(used(int(oid))) for oid in oids.split("_"))

    def field(match: re.Match[str]) -> str:
        composite, position, type_oid, typmod = map(int, match.groups())
        return stored_field(used(composite), position, used(type_oid), typmod)

    def elements(match: re.Match[str]) -> str:
        return match[1] + re.sub(r"\d+", lambda oid: str(mentioned(int(oid[0]))), match[2])

    return STORED_FIELD.sub(field, _OIDS.sub(changed, _IN_ARRAY.sub(elements, text))) if _has_oids(text) else text


def visible_row(text: str, table: Table) -> str:
    """Replace the placeholder in whole-row references by the table's name."""
    if STORED_ROW not in text:
        return text
    return WHOLE_ROW.sub(lambda found: f"{quote_identifier(table.name)}.*" if found[1] else found[0], text)


def visible_names(text: str, catalog: CatalogSnapshot, search_path: Sequence[str], *, routines: bool = True) -> str:
    """Replace oids and enum values by names and labels. Unless `routines` is set, user functions keep their oids."""

    def label(match: re.Match[str]) -> str:
        enum = catalog.enum_by_id(int(match[3]))
        if enum is None:
            return match[0]
        labels = {label.order: label.name for label in enum.labels}
        if match[2]:
            literal = format_array(parse_array(match[1], float), lambda value: labels[value])
        else:
            literal = labels[float(match[1])]
        return f"{quote_literal(literal)}::{STORED_ENUM}{enum.id}"

    def called(match: re.Match[str]) -> str:
        known = catalog.routines.get(int(match[1]))
        name = match[0] if known is None else routine_name(known.routine, catalog, search_path)
        return f'"{name}"' if name in _READ_AS_JSON else name

    def newer(match: re.Match[str]) -> str:
        row = pgdata.proc_by_oid(int(match[1]))
        return match[0] if row is None else newer_name(row.proname, catalog, search_path)

    def operator(match: re.Match[str]) -> str:
        schema = hidden_schema(pgdata.extension_of(int(match[1])), catalog, search_path)
        return match[2] if schema is None else f"OPERATOR({quote_identifier(schema)}.{match[2]})"

    def field(match: re.Match[str]) -> str:
        row = catalog.row_type(int(match[1]))
        return match[0] if row is None else quote_identifier(fields_of(row)[int(match[2])].name)

    text = visible_objects(text, catalog, search_path)
    if "pg_catalog." not in text:
        return text
    text = _FIELD.sub(field, _OPERATOR.sub(operator, text))
    if STORED_ENUM in text:  # otherwise skip the regex, which is slow because it is tried at every character
        text = _LABEL.sub(label, text)
    text = visible_types(_NEWER.sub(newer, text), catalog, search_path)
    return ROUTINE.sub(called, text) if routines else text
