"""Finds where statements and stored SQL text name a schema. Ambiguous cases count as a mention. PURE.

The plan cache uses this to decide whether a plan for one schema (a *tenant*) can be copied for another schema whose
tables have the same definitions.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

from shardforge.sql.catalog.quoting import quote_identifier
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.types.registry import STORED_ENUM

_NAME: Final = re.compile(r"[\w-]+", re.ASCII)
_QUALIFIER: Final = re.compile(r'(?<![\w$".])(?:([a-z_][a-z0-9_]*+)|"([\w-]++)")\.')
_ENUM: Final = re.compile(rf"{re.escape(STORED_ENUM)}(\d+)\b")
_STORED_TOKEN: Final = re.compile(
    rf"""nextval\('([^']*)'(?:::regclass)?\)|'[^']*'|"([^"]*)"(\.?)|(?:{_ENUM.pattern})|([\w$]+)(\.?)"""
)
_ESCAPES: Final = re.compile(r"""(?<![\w$'])(?:u&['"]|e')""", re.IGNORECASE)
_OID_WORDS: Final = frozenset(
    {"nextval", "regclass", "regtype", "regnamespace", "_regclass", "_regtype", "_regnamespace"}
)
"""Words with which SQL can turn a name into an oid. After a cast, that oid looks like any other constant."""


def is_tenant(schema: str) -> bool:
    """Whether another schema may be substituted for this one.

    System schemas are excluded, and so is `public`, because the planner binds stored text in that schema.
    """
    is_fixed = schema in ("public", "information_schema") or schema.startswith("pg_")
    return not is_fixed and _NAME.fullmatch(schema) is not None


def mentions(text: str, schema: str) -> bool:
    """Whether a text contains the schema's name as a word, or contains escapes that could spell it."""
    if _ESCAPES.search(text):
        return True
    lowered, name = text.lower(), schema.lower()
    return name in lowered and re.search(rf"(?<![\w$]){re.escape(name)}(?![\w$])", lowered) is not None


def may_name_objects(text: str) -> bool:
    """Whether a text could contain a schema-qualified name, or could convert a name to an oid."""
    return "." in text or "&" in text or may_resolve_oid(text)


def may_resolve_oid(text: str) -> bool:
    """Whether a text contains a word that converts a name to an oid."""
    lowered = text.lower()
    return any(word in lowered for word in _OID_WORDS)


def without_qualifier(text: str, catalog: CatalogSnapshot) -> tuple[str, tuple[str, ...]]:
    """Return the first tenant schema that qualifies a name (or ""), and the text split at each such use of it."""
    schema, pieces, start = "", [], 0
    for found in _QUALIFIER.finditer(text):
        group = 1 if found[1] else 2
        name = found[group]
        if not schema and catalog.schema_by_name(name) is not None and is_tenant(name):
            schema = name
        if name == schema and (group == 2 or quote_identifier(name) == name):
            pieces.append(text[start : found.start(group)])
            start = found.end(group)
    return schema if pieces else "", (*pieces, text[start:])


def qualifiers_in(node: Any, schema: str) -> int | None:
    """Count the tables and columns in a parse tree that the schema qualifies.

    Returns None if the schema's name is also used in another way, or if the tree may convert a name to an oid.
    """
    count, pending = 0, [node]
    while pending:
        part = pending.pop()
        if isinstance(part, str):
            if (schema and part == schema) or part in _OID_WORDS:
                return None
        elif isinstance(part, list):
            pending += part
        elif isinstance(part, dict) and "A_Const" not in part:
            names = part.get("fields", ())
            if "relname" in part and part.get("schemaname") == schema:
                count, part = count + 1, {**part, "schemaname": None}
            elif len(names) == 3 and names[0] == {"String": {"sval": schema}}:
                count, part = count + 1, {**part, "fields": names[1:]}
            pending += part.values()
    return count


def enums_in(text: str) -> list[int]:
    """Return the oids of the enums that a stored text refers to."""
    return [int(oid) for oid in _ENUM.findall(text)]


def stored_pieces(text: str, schema: str, sequences: Mapping[str, int] | None = None) -> Iterator[str | int | None]:
    """Split stored SQL where its own schema qualifies a name, yielding the oids of sequences and enums as numbers.

    None represents a part whose meaning could depend on the schema. `sequences` maps sequence names to their bound
    oids.
    """
    if _ESCAPES.search(text):
        yield None
    start = 0
    for found in _STORED_TOKEN.finditer(text):
        word, oid = found[2] or (found[5] or "").lower(), found[4]
        if (name := found[1]) is not None:
            oid = sequences.get(name) if sequences is not None else name if name.isdecimal() else None
            word = "nextval"
        if oid or (word == schema and (found[3] or found[6])):
            yield text[start : found.start()]
            yield int(oid) if oid else 0
            start = found.end()
        elif word == schema or word in _OID_WORDS or "$" in word:  # an alias with that name would capture the qualifier
            yield None
    yield text[start:]
