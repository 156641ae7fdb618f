"""Rejects a call for which PostgreSQL would choose a different function or operator.

ShardForge chooses among overloads by base types only, both for new calls and for calls in stored definitions such as
views. PostgreSQL also considers domains. When one is involved, this module computes PostgreSQL's choice. If it differs,
the call fails with 0A000 instead of silently running another function.

Source: PostgreSQL 15, src/backend/parser/parse_func.c (func_get_detail), parse_oper.c (binary_oper_exact).
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from shardforge.errors import unsupported
from shardforge.sql import pgdata
from shardforge.sql.bind.expressions.coercion import UserCasts, can_coerce_all, category
from shardforge.sql.bind.expressions.declared_domains import Domains, with_output_domains
from shardforge.sql.bind.expressions.resolution import FunctionCandidate, candidate, select_candidate
from shardforge.sql.bind.expressions.user_casts import considered_casts
from shardforge.sql.bind.routines import declared_row, functions_on_path, operators_on_path
from shardforge.sql.bind.scope import Scope
from shardforge.sql.bind.tree import Expression, Query
from shardforge.sql.catalog.routines import row_of
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.types import oids

_HINT: Final = "Cast the arguments to the types of the wanted overload, qualify it with its schema, or rename it."


@dataclass(frozen=True, slots=True)
class _Overload:
    """A candidate, identified by its function's oid. `types` includes domains, and `below` has the base types."""

    proc: int
    types: tuple[int, ...]
    below: tuple[int, ...]


def check_function(
    scope: Scope,
    name: Sequence[str],
    found: FunctionCandidate,
    values: Sequence[Expression],
    names: tuple[str, ...],
    *,
    expand: bool,
) -> None:
    """Raises: 0A000 if PostgreSQL would call a different function from `found`."""
    catalog = _catalog_of_new_text(scope)
    if catalog is None:
        return
    actual = tuple(value.type for value in values)
    if not any(p.domain for known in catalog.routines.named(name[-1]) for p in known.routine.parameters):
        return
    overloads = []
    for one in functions_on_path(scope, name, len(actual), names, expand=expand):
        declared = candidate(declared_row(catalog, one.row), len(actual), names, expand=expand) or one
        overloads.append(_Overload(one.row.oid, declared.types, one.types))
    domains = Domains(scope)
    given = tuple(domains.of(value) or value.type for value in values)
    _check(f"function {name[-1]}", found.row.oid, _chosen(overloads, [given], actual, considered_casts(scope.shared)))


def checked_operator(
    scope: Scope,
    name: Sequence[str],
    found: pgdata.OperatorRow,
    actual: tuple[int, ...],
    operands: Sequence[Expression],
) -> pgdata.OperatorRow:
    """Return `found`, or PostgreSQL's choice if `found` is a domain's operator that PostgreSQL would skip.

    `actual` holds the operands' base types. For `op ANY (array)`, its last item is the array's element type. If
    `operands` is empty, no operand is assumed to have a domain.

    Raises: 0A000 if PostgreSQL would choose a different operator for any other reason.
    """
    catalog = _catalog_of_new_text(scope)
    if catalog is None:
        return found
    user_routines = {known.row.oid: known.routine for known, _ in catalog.routines.operators(name[-1])}
    with_domains = {oid: routine for oid, routine in user_routines.items() if any(p.domain for p in routine.parameters)}
    if not with_domains:
        return found
    candidates = list(operators_on_path(scope, name, "b" if len(actual) == 2 else "l"))
    overloads = []
    for one in candidates:
        routine = with_domains.get(one.row.oprcode)
        declared = one.types if routine is None else row_of(routine, declared=True).proargtypes
        overloads.append(_Overload(one.row.oprcode, declared, one.types))
    given = tuple(_declared_type(scope, value, oid) for value, oid in zip(operands, actual, strict=False)) or actual
    exact = [given]
    if len(actual) == 2 and actual.count(oids.UNKNOWN) == 1:  # a literal is assumed to have the other operand's type
        known = 1 - actual.index(oids.UNKNOWN)
        exact = [(given[known],) * 2, (actual[known],) * 2]
    casts = considered_casts(scope.shared)
    chosen = _chosen(overloads, exact, actual, casts)
    if chosen is None:
        return found
    if (
        found.oprcode in with_domains
        and chosen.proc not in with_domains
        and can_coerce_all(actual, chosen.below, casts)
    ):
        return candidates[overloads.index(chosen)].row
    _check(f"operator {name[-1]}", found.oprcode, chosen)
    return found


def note_compared_domains(scope: Scope, name: Sequence[str], query: Query) -> None:
    """Record the domains of a subquery's columns, if they could affect the choice of comparison operator."""
    catalog = _catalog_of_new_text(scope)
    if catalog is not None and catalog.routines.operators(name[-1]):
        outputs = with_output_domains(scope, query).outputs
        scope.shared.listed_domains.update((one.column, one.domain) for one in outputs if one.domain)


def _declared_type(scope: Scope, operand: Expression, actual: int) -> int:
    """The domain of an operand, or of its elements if they have the `actual` type; else that type."""
    domain = Domains(scope).of(operand)
    if operand.type != actual:
        domain = domain - 1 if domain % 2 else 0  # a domain's array type has the next oid
    return domain or actual


def _catalog_of_new_text(scope: Scope) -> CatalogSnapshot | None:
    """The catalog, or None for stored text, which keeps its original meaning."""
    return None if scope.shared.is_stored else scope.shared.catalog


def _chosen(
    overloads: list[_Overload], exact: Sequence[tuple[int, ...]], actual: tuple[int, ...], casts: UserCasts
) -> _Overload | None:
    """PostgreSQL's choice among overloads given in search path order; None if it would raise an error.

    `exact` lists the argument types that count as an exact match, and `actual` has the arguments' base types.
    """
    visible: dict[tuple[int, ...], _Overload] = {}
    bases: dict[int, int] = {}
    for one in overloads:
        visible.setdefault(one.types, one)
        bases.update(zip(one.types, one.below, strict=True))
    for types in exact:
        if types in visible:
            return visible[types]
    fitting = [one for one in visible.values() if can_coerce_all(actual, one.below, casts)]
    if len(fitting) < 2:
        return fitting[0] if fitting else None
    return select_candidate(actual, fitting, casts, lambda oid: category(bases[oid]))


def _check(what: str, found: int, chosen: _Overload | None) -> None:
    if chosen is not None and chosen.proc != found:
        raise unsupported(f"choosing {what} by a domain", hint=_HINT)
