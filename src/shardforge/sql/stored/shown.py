"""Formats names and stored SQL text for display to a session, as in the output of the pg_get_* functions.

Stored text does not depend on any session's settings, but its display does. `Reader` omits the schemas that the
session's search path makes unnecessary, replaces oids by names, and prints times in the session's zone and style.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from shardforge.encoding.storedtypes import COMPOSITE_OIDS, ENUM_OIDS, ROW_OIDS, is_composite
from shardforge.errors import QueryError
from shardforge.sql import pgdata
from shardforge.sql.bind import BindEnvironment, resolve_type_name
from shardforge.sql.bind.environment import BindSettings
from shardforge.sql.catalog.descriptors import DOMAIN_OIDS
from shardforge.sql.catalog.expressions.former import visible_names
from shardforge.sql.catalog.kinds import Relation
from shardforge.sql.catalog.quoting import quote_identifier, quote_literal, quote_qualified
from shardforge.sql.catalog.snapshot import TEMPORARY_PREFIX, CatalogSnapshot
from shardforge.sql.catalog.typenames import catalog_table_of, extension_name, user_type_name, visible_types
from shardforge.sql.parse.statements import parse_type_name
from shardforge.sql.types.base import STORED_TEXT
from shardforge.sql.types.registry import (
    STORED_RANGE,
    UNNAMED,
    codec,
    find_type,
    format_type,
    input_function,
    output_function,
    type_by_oid,
)

_STRING: Final = re.compile(r"""(?<![\w"$])E'((?:[^'\\]|\\.|'')*)'|'(?:[^']|'')*'|"(?:[^"]|"")*\"""", re.DOTALL)

_CONSTANT: Final = re.compile(
    r"'([^']*)'::(reg[a-z]+(?:\[\])?|(?:(?:ts|tstz|date)(?:multi)?range|date|interval|timestamp with(?:out)? time zone"
    rf"|{re.escape(STORED_RANGE)}\d+)\b(?:\[\])?)|{_STRING.pattern}",
    re.DOTALL,
)
"""Matches a constant whose output depends on session settings. Other strings match too, so they are skipped whole."""


def plain_strings(text: str) -> str:
    r"""Convert `E'a\\b'` to `'a\b'`. The result assumes standard_conforming_strings."""
    if "E'" not in text:
        return text
    return _STRING.sub(lambda m: m[0] if m[1] is None else "'" + m[1].replace("\\\\", "\\") + "'", text)


@dataclass(frozen=True, slots=True)
class Reader:
    """The session for which a definition is printed. A name is schema-qualified if its search path does not find it."""

    catalog: CatalogSnapshot
    search_path: Sequence[str]
    settings: BindSettings
    """The settings that determine how constants are printed. They also supply enum labels."""

    def relation_name(self, relation: Relation, *, qualified: bool = False) -> str:
        """A relation's SQL name. With `qualified`, it always includes the schema."""
        if not qualified and self.catalog.is_visible(relation, self.search_path):
            return quote_identifier(relation.name)
        schema, name = self.catalog.qualified_name(relation)
        is_own_temp = schema.startswith(TEMPORARY_PREFIX) and schema in self.search_path
        return quote_qualified("pg_temp" if is_own_temp else schema, name)

    def name_by_id(self, oid: int) -> str | None:
        """The name of the relation or composite type with an oid."""
        relation = self.catalog.relation_by_id(oid)
        if relation is not None:
            return self.relation_name(relation)
        composite = self.catalog.type_by_id(oid) if is_composite(oid) else None
        return None if composite is None else user_type_name(composite, self.catalog, self.search_path)

    def type_name(self, oid: int, typmod: int | None = -1) -> str:
        """A type's name with its modifier, as format_type returns it. An unknown type gives ???."""
        catalog = self.catalog
        if (oid >= ENUM_OIDS.start or oid in COMPOSITE_OIDS) and catalog.type_by_id(oid) is None:
            return UNNAMED
        if oid in pgdata.EXTENSION_OIDS:
            element = type_by_oid(oid).element
            name = extension_name(element or oid, catalog, self.search_path)
            typmod_out = codec(element or oid).typmod_out if typmod is not None and typmod >= 0 else None
            modifier = "" if typmod_out is None or typmod is None else typmod_out(typmod)
            return UNNAMED if name is None else name + modifier + "[]" * bool(element)
        if oid in DOMAIN_OIDS:
            domain = catalog.domain_by_id(oid)
            return UNNAMED if domain is None else user_type_name(domain, catalog, self.search_path) + "[]" * (oid % 2)
        if oid not in ROW_OIDS and (find_type(oid) is not None or oid == 0):
            return visible_types(format_type(oid, typmod), catalog, self.search_path)
        relation = catalog.parts.row_types.get(oid) or catalog_table_of(catalog, oid)
        return UNNAMED if relation is None else self.relation_name(relation) + "[]" * (oid != relation.type_oid)

    def schema_of(self, oid: int, schema_id: int) -> str:
        """The schema name of a function or operator. `schema_id` is that of a user-defined one, otherwise 0."""
        extension = self.catalog.extensions.owner_of(oid)
        schema = self.catalog.schema_by_id(schema_id if extension is None else extension.schema_id)
        if schema is not None:
            return schema.name
        return pgdata.INFORMATION_SCHEMA if oid in pgdata.INFORMATION_OIDS else "pg_catalog"

    def visible(self, text: str) -> str:
        """Stored text with names instead of oids."""
        return self.with_names(_CONSTANT.sub(self._constant, text) if "'::" in text else text)

    def with_names(self, text: str) -> str:
        """Like `visible`, for text that will be parsed again.

        Time constants are not converted to the session's style, because zone abbreviations are ambiguous.
        """
        return plain_strings(visible_names(text, self.catalog, self.search_path))

    def _constant(self, found: re.Match[str]) -> str:
        """Print a stored oid as a name, and a stored time in the session's zone and style."""
        text, type_text = found[1], found[2]
        if type_text is None or type_text in ("regconfig", "regdictionary", "regcollation"):  # left to `visible_names`
            return found[0]
        if type_text == "regclass":
            text = (self.name_by_id(int(text)) if text.isdecimal() else None) or text
        else:
            with suppress(QueryError):  # a definition that no longer binds may contain anything
                oid = resolve_type_name(parse_type_name(type_text), BindEnvironment(self.catalog)).oid
                text = output_function(oid, self.settings)(input_function(oid, STORED_TEXT)(text))
        return f"{quote_literal(text)}::{type_text}"
