"""Binds CALL: resolves the procedure and its arguments. Arguments for OUT parameters are not evaluated.

Source: PostgreSQL 15, src/backend/parser/analyze.c (transformCallStmt), parse_func.c.
"""

from __future__ import annotations

from dataclasses import dataclass

from shardforge.sql.bind.environment import BindEnvironment
from shardforge.sql.bind.expressions.calls import (
    Arguments,
    bind_arguments,
    complete_arguments,
    find_function,
    refuse_aggregate_clauses,
    signature,
)
from shardforge.sql.bind.expressions.collation import derivation, ordered
from shardforge.sql.bind.expressions.overloads import check_function
from shardforge.sql.bind.scope import Node, Scope, Shared
from shardforge.sql.bind.tree import Expression
from shardforge.sql.bind.typenames import strings


@dataclass(frozen=True, slots=True)
class ProcedureCall:
    """A bound CALL. It has a value for each parameter, including OUT parameters, in declaration order."""

    oid: int
    arguments: tuple[Expression, ...]
    given: tuple[int, ...]
    """The offset of each parameter's argument; -1 where it takes its default."""
    collation: str
    """The collation of strings in the procedure's body, as in `Call.collation`."""


def bind_procedure(node: Node, env: BindEnvironment) -> ProcedureCall:
    """The procedure that a FuncCall node calls. Raises: 42883, 42809."""
    scope = Scope(Shared(env))
    scope.clause = "call" if env.variables is None else "select"
    name, location = strings(node["funcname"]), node.get("location", 0)
    arguments: Arguments = bind_arguments(scope, node)
    found = find_function(scope, name, arguments.types, arguments, location, "procedure")
    check_function(scope, name, found, arguments.values, arguments.names, expand=not arguments.variadic)
    if found.row.prokind != "p":
        raise scope.shared.error(
            f"{signature(scope, name, arguments.types, arguments.names)} is not a procedure",
            "42809",
            location,
            hint="To call a function, use SELECT.",
        )
    refuse_aggregate_clauses(scope, node)
    args, _ = complete_arguments(scope, found, arguments, location)
    collations = derivation(args, scope.shared)
    collation = "" if collations is None else collations.of_arguments(args)
    return ProcedureCall(found.row.oid, ordered(args, scope.shared), found.order, collation)
