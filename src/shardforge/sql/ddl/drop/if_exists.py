"""Handles DROP of objects that cannot exist, because their kind is unsupported or their schema is missing.

For example, foreign tables cannot be created, but DROP FOREIGN TABLE IF EXISTS succeeds with PostgreSQL's notice.

Source: PostgreSQL 15, src/backend/commands/dropcmds.c (does_not_exist_skipping).
"""

from __future__ import annotations

from typing import Final

from shardforge.errors import QueryError, unsupported
from shardforge.sql.catalog.kinds import BY_SYNTAX
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.names import sql_words, strings

_PRESENT: Final = frozenset({"btree", "hash", "gin", "gist", "spgist", "brin", "heap", "sql", "plpgsql", "python", "c"})
"""Built-in access methods and languages, which cannot be dropped."""


def drop_absent(ddl: Ddl, node: Node, kind: str) -> str:
    """Handle DROP of a kind that users cannot create. IF EXISTS yields a notice. Raises: 42704, 0A000, 2BP01."""
    word = BY_SYNTAX[kind].word
    if kind == "OBJECT_TRANSFORM":
        raise unsupported(f"DROP {sql_words(kind)}")
    for item in node["objects"]:
        names = strings(item["List"]["items"]) if "List" in item else [item["String"]["sval"]]
        if names[-1] in _PRESENT:
            needs = "it is required by the database system"
            raise QueryError(f"cannot drop {word} {names[-1]} because {needs}", "2BP01")
        ddl.skip_missing(f'{word} "{".".join(names)}" does not exist', "42704", missing_ok=bool(node.get("missing_ok")))
    return f"DROP {sql_words(kind)}"
