"""Finds where statements and stored texts name a schema. In doubt, they do. PURE."""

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
_BY_NUMBER: Final = frozenset(
    {"nextval", "regclass", "regtype", "regnamespace", "_regclass", "_regtype", "_regnamespace"}
)
"""With these words a text can turn a name into an oid, which a conversion may then hide in any constant."""


def is_tenant(schema: str) -> bool:
    """Whether another schema may take this one's place. The planner binds stored text in `public`, by that name."""
    is_fixed = schema in ("public", "information_schema") or schema.startswith("pg_")
    return not is_fixed and _NAME.fullmatch(schema) is not None


def mentions(text: str, schema: str) -> bool:
    """Whether a text has a schema's name as a word, or has escapes that could spell it."""
    if _ESCAPES.search(text):
        return True
    lowered, name = text.lower(), schema.lower()
    return name in lowered and re.search(rf"(?<![\w$]){re.escape(name)}(?![\w$])", lowered) is not None


def may_name_objects(text: str) -> bool:
    """Whether a text could qualify a name with any schema, or could ask for an oid."""
    return "." in text or "&" in text or may_ask_for_oid(text)


def may_ask_for_oid(text: str) -> bool:
    """Whether a text has a word with which a name becomes an oid."""
    lowered = text.lower()
    return any(word in lowered for word in _BY_NUMBER)


def without_qualifier(text: str, catalog: CatalogSnapshot) -> tuple[str, tuple[str, ...]]:
    """The first tenant whose name stands before a dot, or "", and the pieces of the text between such places."""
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
    """How many tables and columns of a parser's tree a schema qualifies.

    None: its name has another use there, or the tree may ask for an oid.
    """
    count, waiting = 0, [node]
    while waiting:
        part = waiting.pop()
        if isinstance(part, str):
            if (schema and part == schema) or part in _BY_NUMBER:
                return None
        elif isinstance(part, list):
            waiting += part
        elif isinstance(part, dict) and "A_Const" not in part:
            names = part.get("fields", ())
            if "relname" in part and part.get("schemaname") == schema:
                count, part = count + 1, {**part, "schemaname": None}
            elif len(names) == 3 and names[0] == {"String": {"sval": schema}}:
                count, part = count + 1, {**part, "fields": names[1:]}
            waiting += part.values()
    return count


def enums_in(text: str) -> list[int]:
    """The oids of the enums that a stored text names."""
    return [int(oid) for oid in _ENUM.findall(text)]


def stored_pieces(text: str, schema: str, sequences: Mapping[str, int] | None = None) -> Iterator[str | int | None]:
    """A stored text, cut where its own schema qualifies a name, and with the oids of sequences and enums as numbers.

    None stands for a part whose meaning could change with the schema. `sequences` has the bindings of their names.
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
        elif word == schema or word in _BY_NUMBER or "$" in word:  # an alias of that name would capture the qualifier
            yield None
    yield text[start:]
