"""Parses SQL text with PostgreSQL's own parser (libpg_query).

`parse` splits a script into statements, each with libpg_query's JSON tree as plain dictionaries. Names, types and
functions are resolved later, by the binder. Locations in a tree are byte offsets into the statement's own text.
`checked` rejects a statement that has a clause which the rest of the system would ignore.
"""

from __future__ import annotations

from shardforge.sql.parse.clauses import checked
from shardforge.sql.parse.constants import Literal, Value, kinds, lift, literals
from shardforge.sql.parse.deparse import deparse_expression, deparse_statement
from shardforge.sql.parse.statements import (
    Node,
    Statement,
    char_position,
    parse,
    parse_expression,
    parse_type_name,
    range_vars,
)

INTERRUPTIBLE = True  # safe to preempt: it uses only its own statement and a catalog snapshot

__all__ = [
    "Literal",
    "Node",
    "Statement",
    "Value",
    "char_position",
    "checked",
    "deparse_expression",
    "deparse_statement",
    "kinds",
    "lift",
    "literals",
    "parse",
    "parse_expression",
    "parse_type_name",
    "range_vars",
]
