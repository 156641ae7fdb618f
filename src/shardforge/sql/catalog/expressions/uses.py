"""Finds the objects that stored expressions use, and the types that descriptors depend on.

The sets are read from an expression's bindings (the recorded targets of its names), or from the oids embedded in the
text of a legacy expression.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Final, NamedTuple

from shardforge.encoding.storedtypes import RECORD_OIDS, ROW_OIDS
from shardforge.sql import pgdata
from shardforge.sql.catalog.bindings import Sort
from shardforge.sql.catalog.collations import own_oid
from shardforge.sql.catalog.descriptors import DOMAIN_OIDS, FIRST_USER_OID, Domain, Table, View
from shardforge.sql.catalog.expressions.contexts import texts_of
from shardforge.sql.catalog.expressions.form import PART, unpacked
from shardforge.sql.catalog.expressions.former import embedded_bindings
from shardforge.sql.catalog.typenames import type_below
from shardforge.sql.catalog.usertypes import base_of
from shardforge.sql.types import oids

_NAMED_OBJECTS: Final = (oids.REGCONFIG, oids.REGDICTIONARY, oids.REGCOLLATION)


class _Used(NamedTuple):
    relations: frozenset[int]
    routines: frozenset[int]
    operators: frozenset[int]
    objects: frozenset[int]
    types: frozenset[int]


@lru_cache(maxsize=1 << 16)  # DDL calls this for every expression of a table that it changes
def _used(text: str) -> _Used:
    stored = unpacked(text)
    relations, routines, operators, objects, types = (set[int]() for _ in _Used._fields)
    for name in embedded_bindings(text) if stored is None else stored.bindings.names:
        constant = name.types[0] if name.sort is Sort.CONSTANT else 0
        types |= type_below(constant)
        if constant and name.value == PART:
            continue
        if constant == oids.REGCLASS:
            relations.add(name.oid)
        if name.sort is Sort.TYPE:
            types |= type_below(name.oid)
        elif name.oid in pgdata.EXTENSION_OIDS:
            operator = pgdata.operator_by_oid(name.oid) if name.sort is Sort.OPERATOR else None
            types.add(name.oid if operator is None else operator.oprcode)
        elif name.oid < FIRST_USER_OID:
            continue
        elif name.sort is Sort.COLLATION or constant in _NAMED_OBJECTS:
            objects.add(name.oid)
        elif not constant:
            (operators if name.sort is Sort.OPERATOR else routines).add(name.oid)
    sets = (relations, routines, operators, objects, types | objects)
    return _Used._make(frozenset(some) if some else _NONE for some in sets)


_NONE: Final[frozenset[int]] = frozenset()


def routines_named(text: str) -> frozenset[int]:
    """The user-defined functions that an expression calls, directly or through operators and casts."""
    return _used(text).routines


def relations_named(text: str) -> frozenset[int]:
    """The relations that an expression references through regclass constants."""
    return _used(text).relations


def objects_named(text: str) -> frozenset[int]:
    """The user-defined collations and text search objects in an expression."""
    return _used(text).objects


def types_named(text: str) -> frozenset[int]:
    """`objects_named`, plus the user-defined types and the types and functions of extensions."""
    return _used(text).types


@lru_cache(maxsize=4096)
def needs_catalog(text: str) -> bool:
    """Whether an expression uses a user-defined function, operator, row type or domain. If not, bindings suffice."""
    used = _used(text)
    return bool(used.routines or used.operators) or any(oid in RECORD_OIDS or oid in DOMAIN_OIDS for oid in used.types)


def types_of_domain(domain: Domain) -> set[int]:
    """The enums and domains that a domain is based on, or that its default and checks reference."""
    texts = [domain.default or "", *(check.expression for check in domain.checks)]
    return (
        type_below(domain.type_oid)
        | type_below(domain.parent)
        | _collation_dependency(domain.collation)
        | set().union(*map(types_named, texts))
    )


def _collation_dependency(collation: str) -> set[int]:
    """The oid of a user-defined collation, as a set. Empty for a built-in one."""
    return {own_oid(collation)} - {0}


def types_of(relation: Table | View) -> set[int]:
    """The enums, domains, collations and extension types that a relation uses in columns or expressions."""
    columns = [column for column in relation.columns if not column.dropped]
    oids = {column.type_oid for column in columns} | {column.domain for column in columns}
    collations = {column.collation for column in columns}
    if isinstance(relation, Table):
        parts = [part for index in relation.indexes for part in index.columns]
        oids |= {relation.of_type, *(part.type_oid for part in parts)}
        collations |= {part.collation for part in parts}
    found = set(relation.depends_on_types if isinstance(relation, View) else ())
    return found.union(
        *map(type_below, oids), *map(_collation_dependency, collations), *map(types_named, texts_of(relation))
    )


def row_types_of(relation: Table | View) -> set[int]:
    """The subset of `types_of` that are row types of tables and views. Fast for a relation that has none."""
    found = {column.type_oid for column in relation.columns if not column.dropped}
    query = relation.query if isinstance(relation, Table) else relation
    found.update(() if query is None else query.depends_on_types)
    found.update(*map(types_named, texts_of(relation)))
    return {base_of(oid) for oid in found if oid in ROW_OIDS}
