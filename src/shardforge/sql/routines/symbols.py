"""Implements LANGUAGE internal and LANGUAGE c as aliases for built-in functions of PostgreSQL or its extensions.

No library file is loaded. Instead, `call_of` finds the built-in function that has the given C symbol and signature, and
generates an SQL body that calls it. Applications use this to redeclare a built-in function, most often `unaccent` as
IMMUTABLE.

Source: PostgreSQL 15, src/backend/commands/functioncmds.c (interpret_AS_clause), catalog/pg_proc.c.
"""

from __future__ import annotations

from pathlib import PurePosixPath
from typing import Final

from shardforge.errors import QueryError, unsupported
from shardforge.sql import pgdata
from shardforge.sql.catalog.descriptors import Routine
from shardforge.sql.catalog.extensions import STORED_EXTENSION
from shardforge.sql.catalog.quoting import quote_qualified
from shardforge.sql.catalog.routines import row_of
from shardforge.sql.functions.registry import is_implemented

SYMBOL_LANGUAGES: Final = ("c", "internal")
"""The languages whose source is the name of a C function."""


def symbol_named(language: str, given: list[str], name: str) -> tuple[str, str]:
    """The (library file, symbol) from the strings after AS. `name` is the new function's name. Raises: 42P13."""
    if language == "c":
        return given[0], given[1] if len(given) > 1 else name
    if len(given) > 1:
        raise QueryError(f'only one AS item needed for language "{language}"', "42P13")
    return "", given[0] or name


def call_of(routine: Routine) -> str:
    """An SQL body that calls the built-in function which the routine names. Raises: 42883, 0A000."""
    extension = PurePosixPath(routine.library).stem
    if routine.language == "c" and extension not in pgdata.extensions():
        raise unsupported(f'loading file "{routine.library}"', hint="LANGUAGE c supports only built-in extensions.")
    rows = [*pgdata.procs(extension), *(() if extension else pgdata.procs(pgdata.NEWER))]
    named = [row for row in rows if row.prosrc == routine.source and row.prolang in SYMBOL_LANGUAGES]
    if not named and routine.language == "internal":
        raise QueryError(f'there is no built-in function named "{routine.source}"', "42883")
    signature = _signature(row_of(routine))
    found = next((row for row in named if _signature(row) == signature and is_implemented(row)), None)
    if found is None:
        raise unsupported(f'function "{routine.source}" in LANGUAGE {routine.language} with these types')
    name = f"{STORED_EXTENSION}{found.oid}" if extension else quote_qualified("pg_catalog", found.proname)
    arguments = [f"${number}" for number in range(1, found.pronargs + 1)]
    if found.provariadic:
        arguments[-1] = f"VARIADIC {arguments[-1]}"
    return f"SELECT * FROM {name}({', '.join(arguments)})"


def _signature(row: pgdata.ProcRow) -> tuple[object, ...]:
    return row.prokind, row.proargtypes, row.proallargtypes, row.prorettype, row.proretset
