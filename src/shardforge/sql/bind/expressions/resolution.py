"""Resolves a call to an operator or function, by its name and its arguments' types. PURE.

As in PostgreSQL, an exact match wins. Otherwise `select_candidate` ranks the overloads that accept the arguments
through implicit casts. The module works only on type oids and on rows of pg_operator and pg_proc. Lookups among
built-in objects are cached for all databases, so one with user-defined casts bypasses the cache. A `sources` argument
names where built-in objects can come from: core PostgreSQL, or extensions.

Source: PostgreSQL 15, chapter 10; src/backend/parser/parse_oper.c (oper, oper_select_candidate), parse_func.c
(func_select_candidate, func_get_detail), src/backend/catalog/namespace.c (FuncnameGetCandidates).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Protocol

from shardforge.sql import pgdata
from shardforge.sql.bind.expressions.coercion import UserCasts, can_coerce_all, category, is_preferred
from shardforge.sql.types import oids


class _HasTypes(Protocol):
    @property
    def types(self) -> tuple[int, ...]: ...


@dataclass(frozen=True, slots=True)
class OperatorCandidate:
    """An operator and the types of its operands."""

    row: pgdata.OperatorRow
    types: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class FunctionCandidate:
    """A function matched against the arguments of one call.

    `types` has one type for each given argument. `order` has, for each of the function's parameters, the offset of its
    argument, or -1 for its default. `spread` is the number of trailing arguments that VARIADIC collects.
    """

    row: pgdata.ProcRow
    types: tuple[int, ...]
    order: tuple[int, ...]
    spread: int = 0
    defaults: int = 0
    has_twin: bool = False
    """Whether another function accepts the same arguments through defaults or VARIADIC, making the call ambiguous."""


class Ambiguous:
    """Several candidates are equally good."""


class Missing:
    """There is no candidate."""


AMBIGUOUS = Ambiguous()
MISSING = Missing()


# ---------------------------------------------------------------- choosing


def _best[C: _HasTypes](candidates: list[C], score: Callable[[C], int]) -> list[C]:
    scores = [score(candidate) for candidate in candidates]
    top = max(scores)
    return [c for c, value in zip(candidates, scores, strict=True) if value == top]


def select_candidate[C: _HasTypes](
    actual: Sequence[int], candidates: list[C], casts: UserCasts, category_of: Callable[[int], str] = category
) -> C | None:
    """The best of several candidates that all accept the arguments; None when there is no single best.

    `category_of` gives the categories of the candidates' types.
    """
    known = [i for i, oid in enumerate(actual) if oid != oids.UNKNOWN]
    remaining = _best(candidates, lambda c: sum(c.types[i] == actual[i] for i in known))
    if len(remaining) == 1:
        return remaining[0]
    categories = [category(oid) for oid in actual]

    def preferred_or_equal(candidate: C) -> int:
        types = candidate.types
        return sum(
            types[i] == actual[i] or (category_of(types[i]) == categories[i] and is_preferred(types[i])) for i in known
        )

    remaining = _best(remaining, preferred_or_equal)
    if len(remaining) == 1:
        return remaining[0]
    unknown = [i for i, oid in enumerate(actual) if oid == oids.UNKNOWN]
    if not unknown:
        return None
    remaining = _by_category_of_unknowns(unknown, remaining, category_of)
    if len(remaining) == 1:
        return remaining[0]
    distinct = {actual[i] for i in known}
    if len(distinct) == 1:
        assumed = [actual[known[0]]] * len(actual)
        fitting = [c for c in remaining if can_coerce_all(assumed, c.types, casts)]
        if len(fitting) == 1:
            return fitting[0]
    return None


def _by_category_of_unknowns[C: _HasTypes](
    unknown: list[int], candidates: list[C], category_of: Callable[[int], str]
) -> list[C]:
    """Filter candidates at the positions of untyped arguments, by step 4.e of section 10.3 of the manual.

    Each position takes the string category if any candidate has it there, or else the category that all agree on.
    """
    required: dict[int, tuple[str, bool]] = {}
    for i in unknown:
        chosen, has_preferred, conflict = "", False, False
        for candidate in candidates:
            oid = candidate.types[i]
            type_category = category_of(oid)
            if type_category == chosen:
                has_preferred = has_preferred or is_preferred(oid)
            elif not chosen or type_category == "S":
                chosen, has_preferred = type_category, is_preferred(oid)
            else:
                conflict = True
        if conflict and chosen != "S":
            return candidates
        required[i] = chosen, has_preferred
    remaining = [
        c
        for c in candidates
        if all(
            category_of(c.types[i]) == chosen and (not preferred or is_preferred(c.types[i]))
            for i, (chosen, preferred) in required.items()
        )
    ]
    return remaining or candidates


# ---------------------------------------------------------------- operators


@lru_cache(maxsize=2048)
def shipped_operators(name: str, kind: str, sources: frozenset[str]) -> tuple[OperatorCandidate, ...]:
    """The operators of this name and `oprkind` in core PostgreSQL or in built-in extensions."""
    return operator_candidates(pgdata.operators_named(name, sources), kind)


def operator_candidates(rows: Iterable[pgdata.OperatorRow], kind: str) -> tuple[OperatorCandidate, ...]:
    """The candidates among `rows` that have this `oprkind`."""
    return tuple(
        OperatorCandidate(row, (row.oprleft, row.oprright) if kind == "b" else (row.oprright,))
        for row in rows
        if row.oprkind == kind
    )


def resolve_operator(
    name: str, left: int | None, right: int, sources: frozenset[str] | None = None, casts: UserCasts = None
) -> pgdata.OperatorRow | Ambiguous | Missing:
    """The operator for operands of these types. `left` is None for a prefix operator.

    `sources` lists where to search. The default is core PostgreSQL and the extensions of the operands' types.
    """
    return (_cached_operator if casts is None else _shipped_operator)(name, left, right, sources, casts)


def _shipped_operator(
    name: str, left: int | None, right: int, sources: frozenset[str] | None, casts: UserCasts
) -> pgdata.OperatorRow | Ambiguous | Missing:
    if sources is None:
        sources = pgdata.CORE | {pgdata.extension_of(left or 0), pgdata.extension_of(right)}
    return choose_operator(shipped_operators(name, "l" if left is None else "b", sources), left, right, casts)


_cached_operator = lru_cache(maxsize=16384)(_shipped_operator)


def resolve_among(
    name: str,
    own: Sequence[pgdata.OperatorRow],
    left: int | None,
    right: int,
    sources: frozenset[str],
    casts: UserCasts,
) -> pgdata.OperatorRow | Ambiguous | Missing:
    """Resolve an operator as `resolve_operator` does, with user-defined operators among the candidates."""
    kind = "l" if left is None else "b"
    candidates = (*shipped_operators(name, kind, sources), *operator_candidates(own, kind))
    return choose_operator(candidates, left, right, casts)


def choose_operator(
    candidates: Sequence[OperatorCandidate], left: int | None, right: int, casts: UserCasts
) -> pgdata.OperatorRow | Ambiguous | Missing:
    """The operator for operands of these types among the candidates."""
    if not candidates:
        return MISSING
    actual = (right,) if left is None else (left, right)
    assumed = actual
    if left is not None:
        if left == oids.UNKNOWN and right != oids.UNKNOWN:
            assumed = (right, right)
        elif right == oids.UNKNOWN and left != oids.UNKNOWN:
            assumed = (left, left)
    for candidate in candidates:
        if candidate.types == assumed:
            return candidate.row
    fitting = [c for c in candidates if can_coerce_all(actual, c.types, casts)]
    if not fitting:
        return MISSING
    if len(fitting) == 1:
        return fitting[0].row
    best = select_candidate(actual, fitting, casts)
    return AMBIGUOUS if best is None else best.row


# ---------------------------------------------------------------- functions


def candidate(row: pgdata.ProcRow, count: int, names: tuple[str, ...], *, expand: bool) -> FunctionCandidate | None:
    """Match a function against a call with `count` arguments, the last of which have `names`. None if it fails."""
    total = row.pronargs
    if names:
        return None if expand and row.provariadic else _by_name(row, count, names)
    if expand and row.provariadic and count >= total:
        spread = count - total + 1
        types = row.proargtypes[:-1] + (row.provariadic,) * spread
        return FunctionCandidate(row, types, tuple(range(count)), spread)
    if count > total or count < total - row.pronargdefaults:
        return None
    missing = total - count
    order = (*range(count), *([-1] * missing))
    return FunctionCandidate(row, row.proargtypes[:count], order, 0, missing)


def _by_name(row: pgdata.ProcRow, count: int, names: tuple[str, ...]) -> FunctionCandidate | None:
    total = row.pronargs
    modes = row.proargmodes or ("i",) * total
    given_modes = ("i", "b", "v", "o") if row.prokind == "p" else ("i", "b", "v")  # CALL names OUT parameters too
    inputs = [name for name, mode in zip(row.proargnames, modes, strict=False) if mode in given_modes]
    if len(inputs) < total or count > total:
        return None
    order = [-1] * total
    positional = count - len(names)
    for i in range(positional):
        order[i] = i
    for offset, name in enumerate(names, positional):
        if name not in inputs or order[inputs.index(name)] != -1:
            return None
        order[inputs.index(name)] = offset
    if any(given == -1 and i < total - row.pronargdefaults for i, given in enumerate(order)):
        return None
    types = [0] * count
    for parameter, given in enumerate(order):
        if given >= 0:
            types[given] = row.proargtypes[parameter]
    return FunctionCandidate(row, tuple(types), tuple(order), 0, order.count(-1))


def deduplicated(candidates: list[FunctionCandidate]) -> list[FunctionCandidate]:
    """Keep one candidate per list of argument types. A non-variadic function wins, and a tie sets `has_twin`."""
    by_types: dict[tuple[int, ...], FunctionCandidate] = {}
    for candidate in candidates:
        other = by_types.get(candidate.types)
        if other is None or (other.spread and not candidate.spread):
            by_types[candidate.types] = candidate
        elif bool(other.spread) == bool(candidate.spread) and other.row.proargtypes != candidate.row.proargtypes:
            # Twins have different parameter lists. Functions with identical lists are in different schemas, and the
            # first simply shadows the other.
            by_types[candidate.types] = replace(other, has_twin=True)
    return list(by_types.values())


@lru_cache(maxsize=16384)
def function_candidates(
    name: str, count: int, names: tuple[str, ...], expand: bool, sources: frozenset[str] = pgdata.CORE
) -> tuple[FunctionCandidate, ...]:
    """Every function of this name that accepts `count` arguments."""
    found = [candidate(row, count, names, expand=expand) for row in pgdata.procs_named(name, sources)]
    return tuple(deduplicated([c for c in found if c is not None]))


def resolve_function(
    name: str, actual: tuple[int, ...], names: tuple[str, ...], expand: bool, sources: frozenset[str], casts: UserCasts
) -> FunctionCandidate | Ambiguous | Missing:
    """The built-in function for arguments of these types. If it is MISSING, a one-argument call can still be a cast."""
    return (_cached_function if casts is None else _shipped_function)(name, actual, names, expand, sources, casts)


def _shipped_function(
    name: str, actual: tuple[int, ...], names: tuple[str, ...], expand: bool, sources: frozenset[str], casts: UserCasts
) -> FunctionCandidate | Ambiguous | Missing:
    return choose(actual, function_candidates(name, len(actual), names, expand, sources), casts)


_cached_function = lru_cache(maxsize=16384)(_shipped_function)


def choose(
    actual: tuple[int, ...], candidates: Sequence[FunctionCandidate], casts: UserCasts
) -> FunctionCandidate | Ambiguous | Missing:
    """Choose the function for these argument types among candidates that accept this number of arguments."""
    earlier = [c for c in candidates if c.row.oid not in pgdata.LATER_VECTOR_OIDS]
    if len(earlier) < len(candidates) and (found := choose(actual, earlier, casts)) is not MISSING:
        return found
    for exact in candidates:
        if exact.types == actual:
            return AMBIGUOUS if exact.has_twin else exact
    fitting = [c for c in candidates if can_coerce_all(actual, c.types, casts)]
    if not fitting:
        return MISSING
    best = fitting[0] if len(fitting) == 1 else select_candidate(actual, fitting, casts)
    return AMBIGUOUS if best is None or best.has_twin else best


@lru_cache(maxsize=4096)
def has_exact_function(name: str, actual: tuple[int, ...], names: tuple[str, ...], expand: bool) -> bool:
    """Whether a function declares exactly these argument types. If so, it wins over a function-style cast."""
    return any(c.types == actual for c in function_candidates(name, len(actual), names, expand))
