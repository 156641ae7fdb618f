"""Prints the parts of the statement that recreates a routine.

Source: PostgreSQL 15, src/backend/utils/adt/ruleutils.c (pg_get_functiondef).
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from shardforge.encoding.letters import BLANKS
from shardforge.sql.catalog.descriptors import Routine
from shardforge.sql.catalog.quoting import quote_identifier, quote_literal

_VOLATILITY: Final = {"i": " IMMUTABLE", "s": " STABLE", "v": ""}
_PARALLEL: Final = {"s": " PARALLEL SAFE", "r": " PARALLEL RESTRICTED", "u": ""}
NAME_LISTS: Final = frozenset(
    {"search_path", "temp_tablespaces", "local_preload_libraries", "session_preload_libraries"}
)
"""The settings whose value is a list of names, each quoted if necessary."""
_LISTED: Final = re.compile(r'"((?:[^"]|"")*)"|([^\s,][^,]*)', re.ASCII)


def quoted_body(routine: Routine) -> str:
    """AS with the source in dollar quotes."""
    library = f"{quote_literal(routine.library)}, " if routine.library else ""
    tag = "$function" if routine.kind == "f" else "$procedure"
    while tag in routine.source:
        tag += "x"
    return f"AS {library}{tag}${routine.source}{tag}$"


def has_block(routine: Routine) -> bool:
    """Whether an SQL-standard body is BEGIN ATOMIC rather than RETURN."""
    return not routine.source or routine.source.endswith(";\n")


def source_of(routine: Routine, texts: Sequence[str]) -> str:
    """The stored source of an SQL-standard body with these statements."""
    return "".join(f"{text};\n" for text in texts) if has_block(routine) else texts[0]


def standard_body(routine: Routine) -> str:
    """The RETURN or BEGIN ATOMIC clause, from the stored source."""
    if not has_block(routine):
        return f"RETURN {routine.source.removeprefix('SELECT ')}"
    lines = "".join(f" {line}\n" for line in routine.source.splitlines())
    return f"BEGIN ATOMIC\n{lines}END"


def listed_names(value: str) -> list[str]:
    """The names in the stored value of one of the `NAME_LISTS`."""
    return [bare.strip(BLANKS) or quoted.replace('""', '"') for quoted, bare in _LISTED.findall(value)]


def _setting(name: str, value: str) -> str:
    values = [value]
    if name in NAME_LISTS:
        values = listed_names(value) or [""]
    text = ", ".join(map(quote_literal, values))
    return f" SET {quote_identifier(name)} TO {text}\n"


def options_text(routine: Routine) -> str:
    """The lines between the result type and the body."""
    options = _VOLATILITY[routine.volatility] + _PARALLEL[routine.parallel]
    options += " STRICT" if routine.strict else ""
    options += " SECURITY DEFINER" if routine.security_definer else ""
    options += " LEAKPROOF" if routine.leakproof else ""
    if routine.cost != (1 if routine.language in ("c", "internal") else 100):
        options += f" COST {routine.cost:g}"
    if routine.rows not in (0, 1000):
        options += f" ROWS {routine.rows:g}"
    text = f" LANGUAGE {quote_identifier(routine.language)}\n" + (f"{options}\n" if options else "")
    return text + "".join(_setting(*pair) for pair in routine.settings)
