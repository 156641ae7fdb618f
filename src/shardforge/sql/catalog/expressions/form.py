"""The stored form of an expression: its text and its bindings, packed into one string.

Like PostgreSQL's pg_node_tree, the string is opaque: tables copy it to their partitions, and pg_get_expr prints it.
It is JSON, which is decoded only when the expression is used. Any other string has the `former` spelling.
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
"""A text has this name for its table, as in `pg_row.*`. So it fits a renamed table and a partition."""
OWN_ROW: Final = 1
"""Bindings have this for the row type of that table. No type has this oid."""
PART: Final = "part"
"""The `value` of a reg* constant inside an array or a row. As in PostgreSQL, it makes no dependency."""
WHOLE_ROW: Final = re.compile(rf"""E'(?:[^'\\]|\\.)*'|'[^']*'|"[^"]*"|\b({STORED_ROW})\.\*""", re.DOTALL)
"""Matches a reference to the whole row in its group, and the quoted tokens that may look like one."""


class StoredExpression(msgspec.Struct, frozen=True, omit_defaults=True):
    """An expression over the bare names of its table's columns, or over `old` and `new`."""

    text: str
    bindings: Bindings
    """Those without a name record what the text only implies: see `stored.expressions`."""
    converted: bool = False
    """Whether the text comes from the former spelling, and so has its implicit casts written out."""
    former_names: tuple[tuple[str, str], ...] = ()
    """Each renamed column of the table, with the name by which the text selects it from a row of the table's type.

    A partition, a child and a copy share the text under other column numbers, so these go by name.
    """


_decoder: Final = msgspec.json.Decoder(StoredExpression)


def packed(expression: StoredExpression) -> str:
    """The string for a descriptor."""
    return msgspec.json.encode(expression).decode()


def has_bindings(stored: str) -> bool:
    """Whether a string is packed. No SQL expression begins with a brace."""
    return stored.startswith("{")


@lru_cache(maxsize=4096)
def unpacked(stored: str) -> StoredExpression | None:
    """The text and its bindings; None for the former spelling. Raises: 22P02 for a string that is neither."""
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
    """Several expressions as one value of a catalog table, such as pg_index.indexprs. None for an empty list."""
    return msgspec.json.encode(expressions).decode() if expressions else None


def unpacked_list(value: str) -> list[str]:
    """The expressions in a value of a catalog table. Raises: 22P02."""
    try:
        return msgspec.json.decode(value, type=list[str]) if value.startswith("[") else [value]
    except msgspec.DecodeError as error:
        raise QueryError("invalid stored expression", "22P02") from error
