"""Supplies the PostgreSQL source location (error fields F, L and R) for the errors where clients rely on it. PURE.

Some clients recognize an error by the name of the C function (*routine*) that raised it in PostgreSQL. Drivers prepare
a statement again on `RevalidateCachedQuery`. Many web applications check for `_bt_check_unique`, `string_to_uuid` or
`errorMissingColumn`. Errors that no client is known to inspect have no routine.

Source: the responses of PostgreSQL 15.
"""

from __future__ import annotations

from typing import Final

from shardforge.errors import DatabaseError

_ROUTINES: Final[dict[str, tuple[tuple[str, str], ...]]] = {
    "0A000": (("cached plan must not change result type", "RevalidateCachedQuery"),),
    "22001": (("value too long for type character varying", "varchar"),),
    "22P02": (
        ("invalid input syntax for type uuid", "string_to_uuid"),
        ("invalid input syntax for type integer", "pg_strtoint32"),
        ("invalid input syntax for type bigint", "pg_strtoint64"),
        ("invalid input syntax for type json", "json_ereport_error"),
    ),
    "23502": (("null value in column", "ExecConstraints"),),
    "23503": (("", "ri_ReportViolation"),),
    "23505": (("duplicate key value", "_bt_check_unique"),),
    "23514": (("new row for relation", "ExecConstraints"),),
    "28000": (("role ", "InitializeSessionUserId"),),
    "28P01": (("", "auth_failed"),),
    "42601": (("syntax error", "scanner_yyerror"),),
    "42703": (("column ", "errorMissingColumn"),),
    "42883": (("function ", "ParseFuncOrColumn"), ("operator ", "op_error")),
    "42P01": (("relation ", "parserOpenTable"), ("missing FROM-clause entry", "errorMissingRTE")),
    "42P07": (("relation ", "heap_create_with_catalog"),),
    "57014": (("", "ProcessInterrupts"),),
    "57P01": (("", "ProcessInterrupts"),),
}
"""The (message prefix, routine) pairs for each SQLSTATE."""


_RAISE: Final = ("pl_exec.c", "3891", "exec_stmt_raise")


def source_of(error: DatabaseError) -> tuple[str, str, str]:
    """Return the file, line and routine that PostgreSQL reports for an error or notice. Each may be empty.

    Messages from RAISE have all three, because asyncpg's listeners expect them.
    """
    if error.context and error.context.partition("\n")[0].endswith(" at RAISE"):
        return _RAISE
    return "", "", _routine_of(error)


def _routine_of(error: DatabaseError) -> str:
    for beginning, routine in _ROUTINES.get(error.sqlstate, ()):
        if error.message.startswith(beginning):
            return routine
    return ""
