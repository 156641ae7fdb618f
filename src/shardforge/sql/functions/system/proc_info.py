"""pg_get_functiondef and similar functions, which print a routine in CREATE FUNCTION syntax.

Source: PostgreSQL 15, src/backend/utils/adt/ruleutils.c (print_function_arguments, pg_get_functiondef).
"""

from __future__ import annotations

from shardforge.errors import QueryError
from shardforge.sql import pgdata
from shardforge.sql.catalog.quoting import quote_identifier
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import implements

_WORDS = {"o": "OUT ", "b": "INOUT ", "v": "VARIADIC "}


def _row(context: EvalContext, oid: int) -> pgdata.ProcRow | None:
    return pgdata.proc_by_oid(oid) or context.catalog.proc_row(oid)


def _arguments(context: EvalContext, oid: int, *, defaults: bool) -> str | None:
    proc = _row(context, oid)
    if proc is None:
        return None
    types = proc.proallargtypes or proc.proargtypes
    modes = proc.proargmodes or ("i",) * len(types)
    names = proc.proargnames or ("",) * len(types)
    inputs = sum(mode in "ibv" for mode in modes)
    first_default = inputs - proc.pronargdefaults
    aggregate = pgdata.aggregates().get(oid)
    ordered_from = -1 if aggregate is None or aggregate.aggkind == "n" else aggregate.aggnumdirectargs
    arguments: list[str] = []
    position = 0
    for type_oid, mode, name in zip(types, modes, names, strict=True):
        if mode == "t":
            continue
        word = "IN " if proc.prokind == "p" and mode == "i" else _WORDS.get(mode, "")
        text = word + (f"{quote_identifier(name)} " if name else "") + context.catalog.format_type(type_oid, None)
        if mode in "ibv":
            if defaults and position >= first_default:
                text += f" DEFAULT {context.catalog.visible(proc.defaults[position - first_default])}"
            position += 1
        arguments.append(text)
    if ordered_from < 0:
        return ", ".join(arguments)
    # A variadic argument is listed as both a direct and an ordered argument.
    direct, ordered = arguments[:ordered_from], arguments[ordered_from:] or arguments[-1:]
    return f"{', '.join(direct)} ORDER BY {', '.join(ordered)}".lstrip()


@implements("pg_get_function_arguments", context=True)
def pg_get_function_arguments(context: EvalContext, oid: int) -> str | None:
    """The parameters with their defaults."""
    return _arguments(context, oid, defaults=True)


@implements("pg_get_function_identity_arguments", context=True)
def pg_get_function_identity_arguments(context: EvalContext, oid: int) -> str | None:
    """The parameters as ALTER and DROP need them."""
    return _arguments(context, oid, defaults=False)


@implements("pg_get_function_result", context=True)
def pg_get_function_result(context: EvalContext, oid: int) -> str | None:
    """The result type; NULL for a procedure."""
    proc = _row(context, oid)
    if proc is None or proc.prokind == "p":
        return None
    name_of = context.catalog.format_type
    table = [
        f"{quote_identifier(name)} {name_of(type_oid, None)}"
        for type_oid, mode, name in zip(proc.proallargtypes, proc.proargmodes, proc.proargnames, strict=False)
        if mode == "t"
    ]
    if table:
        return f"TABLE({', '.join(table)})"
    return ("SETOF " if proc.proretset else "") + name_of(proc.prorettype, None)


@implements("pg_get_function_arg_default", context=True)
def pg_get_function_arg_default(context: EvalContext, oid: int, position: int) -> str | None:
    """The default of the n-th argument, counting inputs from 1."""
    proc = _row(context, oid)
    if proc is None:
        return None
    index = position - 1 - (proc.pronargs - proc.pronargdefaults)
    return context.catalog.visible(proc.defaults[index]) if 0 <= index < proc.pronargdefaults else None


@implements("pg_get_functiondef", context=True)
def pg_get_functiondef(context: EvalContext, oid: int) -> str | None:
    """CREATE OR REPLACE FUNCTION. Raises: 42809 for an aggregate."""
    proc = _row(context, oid)
    if proc is None:
        return None
    if proc.prokind == "a":
        raise QueryError(f'"{proc.proname}" is an aggregate function', "42809")
    text = _arguments(context, oid, defaults=True) or ""
    result = pg_get_function_result(context, oid)
    head, tail = context.catalog.functiondef(proc)
    returns = "" if result is None else f" RETURNS {result}\n"
    return f"{head}({text})\n{returns}{tail}"


@implements("pg_get_function_sqlbody", context=True)
def pg_get_function_sqlbody(context: EvalContext, oid: int) -> str | None:
    """The body of a function that is defined with an SQL-standard body."""
    return context.catalog.standard_body(oid)


@implements("pg_function_is_visible", context=True)
def pg_function_is_visible(context: EvalContext, oid: int) -> bool | None:
    """Whether the unqualified name and the argument types resolve to this function."""
    if pgdata.proc_by_oid(oid) is not None:
        return True
    return context.catalog.routine_is_visible(oid)
