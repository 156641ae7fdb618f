"""Implements PostgreSQL's rules for which types convert to which, and how. They work only on oids. PURE.

`pathway` is the only place that decides this. Its caller supplies the user-defined casts (`user_casts`), and only
answers that involve none are cached.

Source: PostgreSQL 15, src/backend/parser/parse_coerce.c (find_coercion_pathway, can_coerce_type, select_common_type),
chapter 10.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import NamedTuple

from shardforge.encoding.storedtypes import RANGE_OIDS, range_of
from shardforge.sql import pgdata
from shardforge.sql.bind.expressions import polymorphic
from shardforge.sql.types import oids
from shardforge.sql.types.registry import find_type, is_row_type


class Coercion(enum.IntEnum):
    """The context of a conversion. Each allows all that the contexts before it allow."""

    IMPLICIT = 0
    ASSIGNMENT = 1
    EXPLICIT = 2


type UserCasts = Callable[[tuple[int, int], Coercion], object] | None
"""Returns a true value if a user-defined cast converts (source, target) in a context. None if there are no casts."""


class Pathway(NamedTuple):
    """The method of a conversion: 'none', 'relabel', 'function' (a pg_proc oid), 'io', 'array' or 'user'."""

    kind: str
    function: int = 0
    is_binary: bool = False
    """Whether PostgreSQL converts without a function. ShardForge may still need one, as between int4 and oid."""


NONE = Pathway("none")
REG_TYPES = frozenset(
    {
        oids.REGCLASS,
        oids.REGTYPE,
        oids.REGPROC,
        oids.REGPROCEDURE,
        oids.REGOPER,
        oids.REGOPERATOR,
        oids.REGNAMESPACE,
        oids.REGROLE,
        oids.REGCONFIG,
        oids.REGDICTIONARY,
        oids.REGCOLLATION,
    }
)
_UNSIGNED = frozenset((oids.OID, *REG_TYPES))
RELABEL = Pathway("relabel", is_binary=True)
BY_TEXT = Pathway("io")
ARRAY = Pathway("array")
BY_USER = Pathway("user")

_TO_MULTIRANGE = 4281
"""The pg_proc oid of int4multirange(int4range). It is used for the cast of any user-defined range to its multirange."""
CONTEXTS = {"i": Coercion.IMPLICIT, "a": Coercion.ASSIGNMENT, "e": Coercion.EXPLICIT}


def category(oid: int) -> str:
    """pg_type.typcategory. Table row types have no built-in pg_type row, and are composite."""
    found = find_type(oid)
    return "C" if found is None else found.category


def is_preferred(oid: int) -> bool:
    """Whether the type is its category's preferred one."""
    found = find_type(oid)
    return found is not None and found.preferred


def element_of(oid: int) -> int:
    """The element type of a true array type, else 0."""
    found = find_type(oid)
    return found.element if found is not None and found.length == -1 else 0


def part_of(oid: int) -> int:
    """The result type of a subscript: an array's element, or a geometric value's coordinate or point; else 0."""
    found = find_type(oid)
    return found.element if found is not None and found.category == "G" else element_of(oid)


def is_sub_array(oid: int) -> bool:
    """Whether `ARRAY[x, y]` over values of this type is multidimensional.

    That holds for array types, except those like int2vector that have an array type of their own.
    """
    return bool(element_of(oid)) and not array_type_of(oid)


def array_type_of(oid: int) -> int:
    """The array type over an element type, else 0."""
    found = find_type(oid)
    return 0 if found is None else found.array


def pathway(target: int, source: int, context: Coercion, casts: UserCasts) -> Pathway:
    """The method by which a value of `source` converts to `target` in this context."""
    built_in = _built_in_pathway(target, source, context)
    if casts is None or target == source:
        return built_in
    if casts((source, target), context):
        return BY_USER
    return ARRAY if built_in == NONE and _converts_elements(target, source, context, casts) else built_in


def _converts_elements(target: int, source: int, context: Coercion, casts: UserCasts) -> bool:
    to_element, from_element = element_of(target), element_of(source)
    if not (to_element and from_element) or target in (oids.OIDVECTOR, oids.INT2VECTOR):
        return False
    return pathway(to_element, from_element, context, casts) != NONE


@lru_cache(maxsize=8192)
def _built_in_pathway(target: int, source: int, context: Coercion) -> Pathway:
    if target == source:
        return RELABEL
    row = pgdata.casts().get((source, target))
    if row is not None:
        if context < CONTEXTS[row.castcontext]:
            return NONE
        if source in (oids.INT2, oids.INT4) and target in _UNSIGNED:
            return Pathway("function", pgdata.TO_OID, is_binary=row.castmethod == "b")
        if source in _UNSIGNED and target == oids.INT4:
            return Pathway("function", pgdata.FROM_OID, is_binary=True)
        if row.castmethod == "f":
            return Pathway("function", row.castfunc)
        return BY_TEXT if row.castmethod == "i" else RELABEL
    if target in RANGE_OIDS and range_of(target) == source:
        return NONE if context < Coercion.EXPLICIT else Pathway("function", _TO_MULTIRANGE)
    if _converts_elements(target, source, context, None):
        return ARRAY
    if context >= Coercion.ASSIGNMENT and category(target) == "S":
        return BY_TEXT
    if context >= Coercion.EXPLICIT and category(source) == "S":
        return BY_TEXT
    return NONE


def can_coerce(source: int, target: int, casts: UserCasts, context: Coercion = Coercion.IMPLICIT) -> bool:
    """Whether one value can be converted. For polymorphic targets, use `can_coerce_all`."""
    return (
        source == target
        or target == oids.ANY
        or source == oids.UNKNOWN
        or pathway(target, source, context, casts) != NONE
        or (source == oids.RECORD and is_row_type(target))
        or (target == oids.RECORD and is_row_type(source))
    )


def can_coerce_all(sources: Sequence[int], targets: Sequence[int], casts: UserCasts) -> bool:
    """Whether arguments of the `sources` types can be passed to parameters of the `targets` types."""
    generic = False
    for source, target in zip(sources, targets, strict=True):
        if source == target or target == oids.ANY:
            continue
        if target in polymorphic.TYPES:
            generic = True
        elif not can_coerce(source, target, casts):
            return False
    return not generic or polymorphic.consistent(sources, targets, casts)


def common_type(types: Sequence[int], casts: UserCasts) -> int | tuple[int, int]:
    """The common type for UNION, CASE and similar constructs, or the conflicting pair if there is none."""
    chosen = types[0]
    if chosen != oids.UNKNOWN and all(t == chosen for t in types):
        return chosen
    seen = {oids.UNKNOWN, chosen}  # skip duplicates, as the list can have thousands of entries
    for candidate in types[1:]:
        if candidate in seen:
            continue
        seen.add(candidate)
        if chosen != oids.UNKNOWN:
            if category(candidate) != category(chosen):
                return chosen, candidate
            if is_preferred(chosen) or not can_coerce(chosen, candidate, casts) or can_coerce(candidate, chosen, casts):
                continue
        chosen = candidate
        seen = {oids.UNKNOWN, chosen}
    return oids.TEXT if chosen == oids.UNKNOWN else chosen
