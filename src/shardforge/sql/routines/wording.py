"""Names each kind of PL/pgSQL statement, as the context of an error shows it.

Source: PostgreSQL 15, src/pl/plpgsql/src/pl_funcs.c (plpgsql_stmt_typename).
"""

from __future__ import annotations

from typing import Final

from shardforge.sql.routines import syntax

_WORDS: Final[dict[type, str]] = {
    syntax.Assign: "assignment",
    syntax.If: "IF",
    syntax.Case: "CASE",
    syntax.Loop: "LOOP",
    syntax.ForRange: "FOR with integer loop variable",
    syntax.Exit: "EXIT",
    syntax.Block: "statement block",
    syntax.ForRows: "FOR over SELECT rows",
    syntax.Foreach: "FOREACH over array",
    syntax.Return: "RETURN",
    syntax.ReturnNext: "RETURN NEXT",
    syntax.ReturnQuery: "RETURN QUERY",
    syntax.Raise: "RAISE",
    syntax.Assert: "ASSERT",
    syntax.Run: "SQL statement",
    syntax.Diagnostics: "GET DIAGNOSTICS",
    syntax.Open: "OPEN",
    syntax.Fetch: "FETCH",
    syntax.Close: "CLOSE",
    syntax.EndTransaction: "COMMIT",
}


def statement_name(statement: syntax.Statement) -> str:
    """The kind of a statement, such as "RETURN QUERY"."""
    return _variant(statement) or _WORDS[type(statement)]


def _variant(statement: syntax.Statement) -> str:
    """The name of a statement whose node class covers several kinds, such as WHILE for `Loop`. Otherwise ""."""
    words = ""
    match statement:
        case syntax.Loop() if statement.condition is not None:
            words = "WHILE"
        case syntax.Exit() if statement.again:
            words = "CONTINUE"
        case syntax.ForRows() if isinstance(statement.source, syntax.Dynamic):
            words = "FOR over EXECUTE statement"
        case syntax.ForRows() if isinstance(statement.source, syntax.CursorCall):
            words = "FOR over cursor"
        case syntax.Run() if isinstance(statement.source, syntax.Dynamic):
            words = "EXECUTE"
        case syntax.Run() if statement.perform:
            words = "PERFORM"
        case syntax.Run() if statement.call:
            words = "CALL"
        case syntax.Run() if isinstance(statement.source, syntax.Fragment) and statement.source.is_do:
            words = "DO"
        case syntax.Diagnostics() if statement.stacked:
            words = "GET STACKED DIAGNOSTICS"
        case syntax.Fetch() if statement.into is None:
            words = "MOVE"
        case syntax.EndTransaction() if not statement.commit:
            words = "ROLLBACK"
    return words
