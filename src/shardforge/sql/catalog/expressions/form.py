"""Defines the stored form of an expression: its text and its bindings, packed into one string.

The bindings record which objects the names in the text refer to, so the expression survives renames. Like PostgreSQL's
pg_node_tree, the string is opaque: tables copy it to their partitions, and pg_get_expr prints it. It is JSON, and is
decoded only when the expression is used. Any other string is in the legacy format (`former`).
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import lru_cache
from typing import Final

import msgspec

from shardforge.errors import QueryError
from shardforge.sql.catalog.bindings import Bindings

STORED_ROW: Final = "pg_row"
"""The name by which the text refers to its table, as in `pg_row.*`. It stays valid after a rename or in a partition."""
OWN_ROW: Final = 1
"""The placeholder oid that bindings use for that table's row type. No real type has it."""
PART: Final = "part"
"""The `Binding.value` of a reg* constant in an array or a row. As in PostgreSQL, it creates no dependency."""
WHOLE_ROW: Final = re.compile(rf"""E'(?:[^'\\]|\\.)*'|'[^']*'|"[^"]*"|\b({STORED_ROW})\.\*""", re.DOTALL)
"""Captures a whole-row reference in group 1. It also matches quoted tokens, so that their contents are skipped."""


class StoredExpression(msgspec.Struct, frozen=True, omit_defaults=True):
    """An expression over the unqualified column names of its table, or over `old` and `new`."""

    text: str
    bindings: Bindings
    """Bindings without a name record objects that the text uses only implicitly (see `stored.expressions`)."""
    converted: bool = False
    """Whether the text was converted from the legacy format, and so has its implicit casts written out."""
    former_names: tuple[tuple[str, str], ...] = ()
    """The renamed columns that the text selects from a whole-row value, each with the old name that the text uses.

    Columns are identified by name, because partitions, children and copies of the table share the text but have other
    column numbers.
    """


_decoder: Final = msgspec.json.Decoder(StoredExpression)


def packed(expression: StoredExpression) -> str:
    """Pack an expression into the string that a descriptor stores."""
    return msgspec.json.encode(expression).decode()


def has_bindings(stored: str) -> bool:
    """Whether a string is packed. No SQL expression begins with a brace."""
    return stored.startswith("{")


@lru_cache(maxsize=4096)
def unpacked(stored: str) -> StoredExpression | None:
    """Unpack an expression. Returns None for the legacy format. Raises: 22P02 if the string is invalid."""
    try:
        return _decoder.decode(stored) if has_bindings(stored) else None
    except msgspec.DecodeError as error:
        raise QueryError("invalid stored expression", "22P02") from error


def sql_of(stored: str) -> str:
    """The SQL text, whose names may be outdated."""
    found = unpacked(stored)
    return stored if found is None else found.text


def has_whole_row(stored: str) -> bool:
    """Whether an expression refers to the whole row of its table."""
    return STORED_ROW in stored and any(WHOLE_ROW.findall(sql_of(stored)))


def packed_list(expressions: Sequence[str]) -> str | None:
    """Pack several expressions into one system catalog value, such as pg_index.indexprs. None for an empty list."""
    return msgspec.json.encode(expressions).decode() if expressions else None


def unpacked_list(value: str) -> list[str]:
    """Unpack the expressions in a system catalog value. Raises: 22P02."""
    try:
        return msgspec.json.decode(value, type=list[str]) if value.startswith("[") else [value]
    except msgspec.DecodeError as error:
        raise QueryError("invalid stored expression", "22P02") from error
