"""The binder's entry points. They dispatch on the statement kind and run the steps common to all kinds.

After a statement is bound, `bind_statement` checks that every parameter has a type, applies collations (`ordered`), and
makes ctids sort by write time where that is needed (`with_dated_ctids`).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from shardforge.errors import too_deep, unsupported
from shardforge.sql.bind.ctid_order import with_dated_ctids
from shardforge.sql.bind.dispatch import bind_in, location_of
from shardforge.sql.bind.dml.current_names import with_current_names
from shardforge.sql.bind.dml.insert import bind_insert
from shardforge.sql.bind.dml.merge import bind_merge
from shardforge.sql.bind.dml.null_columns import with_null_paths
from shardforge.sql.bind.dml.update import bind_delete, bind_update
from shardforge.sql.bind.environment import BindEnvironment
from shardforge.sql.bind.expressions.casts import ASSIGNMENT, coerce_to_target, needs_cast, resolve_unknown, type_name
from shardforge.sql.bind.expressions.collation import derivation, ordered
from shardforge.sql.bind.expressions.declared_domains import WITH_DOMAINS, Domains, with_output_domains
from shardforge.sql.bind.expressions.domains import in_domains
from shardforge.sql.bind.query.select import bind_query
from shardforge.sql.bind.scope import Node, Scope, Shared
from shardforge.sql.bind.tree import BoundStatement, Change, Expression, RowExpr, Subquery
from shardforge.sql.bind.walk import has
from shardforge.sql.catalog.typenames import with_type_names
from shardforge.sql.types import oids
from shardforge.sql.types.collation.values import key_type

_DML_BINDERS: Final[dict[str, Callable[[Scope, Node], Change]]] = {
    "InsertStmt": bind_insert,
    "UpdateStmt": bind_update,
    "DeleteStmt": bind_delete,
    "MergeStmt": bind_merge,
}


def bind_change(scope: Scope, kind: str, node: Node) -> Change:
    """Bind an INSERT, UPDATE, DELETE or MERGE node."""
    with scope.shared.within(node):
        bound = _DML_BINDERS[kind](scope, with_current_names(scope.shared.catalog, scope.shared.env.search_path, node))
        return with_null_paths(scope, bound)


def bind_statement(node: Node, env: BindEnvironment) -> BoundStatement:
    """Bind a SELECT, VALUES, INSERT, UPDATE, DELETE or MERGE. Fills in `env.parameter_types`."""
    shared = Shared(env)
    scope = Scope(shared)
    ((kind, inner),) = node.items()
    with with_type_names(env.catalog, env.search_path):
        try:
            if kind == "SelectStmt":
                query = bind_query(scope, inner)
                has_domains = env.defines or shared.by_language or shared.has_view_domains or WITH_DOMAINS in inner
                bound: BoundStatement = with_output_domains(scope, query) if has_domains else query
            elif kind in _DML_BINDERS:
                bound = bind_change(scope, kind, inner)
            else:
                raise unsupported(kind)
        except RecursionError:
            raise too_deep() from None
        check_parameters(shared)
        bound = ordered(bound, shared)
        return with_dated_ctids(bound) if shared.names_ctid else bound


def check_parameters(shared: Shared) -> None:
    """Raise 42P18 for a parameter of unknown type, or 42P08 if only some of its uses determine the type."""
    types = shared.env.parameter_types
    for param, location in shared.untyped.values():
        known = types[param.index]
        if known not in (None, 0):
            raise shared.error(f"could not determine data type of parameter ${param.index + 1}", "42P08", location)
    for index, known in enumerate(types):
        if known in (None, 0):
            raise shared.error(f"could not determine data type of parameter ${index + 1}", "42P18")


def bind_scalar(node: Node, env: BindEnvironment, *, target_type: int, domain: int) -> Expression:
    """Bind a standalone expression, such as an EXECUTE argument, as `target_type` and `domain` (0 for none)."""
    shared = Shared(env)
    scope = Scope(shared)
    location = location_of(node)
    bound = bind_in(scope, node, "parameter")
    coerced = coerce_to_target(scope, bound, target_type, -1, ASSIGNMENT, location)
    if coerced is None:
        given, wanted = type_name(scope, bound.type), type_name(scope, target_type)
        raise needs_cast(scope, f"parameter of type {given} cannot be coerced to the expected type {wanted}", location)
    return ordered(in_domains(shared, coerced, domain) if domain else coerced, shared)


class BoundValue(NamedTuple):
    """A bound standalone expression."""

    expression: Expression
    field_collations: tuple[str, ...]
    """The collation of each field, if it is a row. Empty if all fields have their type's collation."""
    type_collation: str
    """The collation of its domain."""
    domain: int
    field_domains: tuple[int, ...]
    """The domain of each field, if it is a row constructor."""


def bind_value(node: Node, env: BindEnvironment) -> BoundValue | None:
    """Bind an expression over a routine's variables.

    Returns None if it must run as a query: it has subqueries, aggregates, window or set-returning functions.
    """
    shared = Shared(env)
    scope = Scope(shared)
    with with_type_names(env.catalog, env.search_path):
        bound = bind_in(scope, node, "select")
        if scope.aggregates or scope.windows or scope.has_srf or has(bound, Subquery):
            return None
        bound = resolve_unknown(scope, bound, None)
        collations = derivation(bound, shared) if key_type(bound.type) == oids.RECORD else None
        fields = () if collations is None else collations.of_fields(bound)
        collation = Domains(scope).collation_of(bound) if shared.by_language else ""
        domains = Domains(scope, checked=True)
        field_domains = tuple(map(domains.of, bound.args)) if isinstance(bound, RowExpr) else ()
        return BoundValue(ordered(bound, shared), fields, collation, domains.of(bound), field_domains)
