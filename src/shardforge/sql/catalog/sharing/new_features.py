"""Which definitions nodes of the previous release must not read (docs/design/upgrades.md). PURE.

Such a node ignores the fields that it does not know, and drops them when it writes the descriptor again.
Invariant: no descriptor that the previous release can make has a new feature, so each can still be changed.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from functools import cache, lru_cache
from typing import Final

from shardforge.errors import QueryError
from shardforge.sql import pgdata
from shardforge.sql.catalog.collations import libc_collations, libc_order
from shardforge.sql.catalog.descriptors import (
    Column,
    CompositeType,
    Database,
    Domain,
    Extension,
    Role,
    Routine,
    Table,
    View,
)
from shardforge.sql.catalog.extensions import STORED_EXTENSION, STORED_NEWER
from shardforge.sql.catalog.indexes import IndexColumn
from shardforge.sql.catalog.named_objects import Collation
from shardforge.sql.catalog.partitioning import PartitionColumn
from shardforge.sql.catalog.privileges import grants_in, roles_named
from shardforge.sql.catalog.roles import NEWER_ROLES, PREDEFINED
from shardforge.sql.catalog.snapshot import Descriptor
from shardforge.sql.catalog.typenames import expressions_of
from shardforge.sql.functions.system.privileges import MAINTAIN
from shardforge.sql.pgdata import LATER_VECTOR_OIDS
from shardforge.sql.pgdata.releases import DEFAULT_VERSION, VERSION_SETTING
from shardforge.versions import ClusterVersion, VersionGate

SINCE: Final = ClusterVersion.V0_4
FORMER_EXTENSIONS: Final = {"vector": "0.5.1"}
"""The versions that extensions had in the previous release, where they differ."""
ORDERED_EXPRESSION: Final = "the order of a language in a table's expressions"

_VECTOR: Final = "what pgvector added after 0.5.1"
_COLLATIONS: Final = ("unicode", "pg_c_utf8")
_IN_TEXT: Final = re.compile(
    r"""'[^']*'|"[^"]*"|"""  # a constant or a name may contain any of the words
    rf"(?:{re.escape(STORED_NEWER)}|{re.escape(STORED_EXTENSION)})(?P<oid>\d+)"
    rf"|\b(?P<words>JSON_[A-Z]+|IS JSON|AT LOCAL|SYSTEM_USER|COLLATE (?:{'|'.join(_COLLATIONS)}))(?![\w$])"
)


def new_feature(descriptor: Descriptor) -> str:
    """The name of a feature in a definition that the previous release lacks; "" if there is none."""
    return next(filter(None, _features(descriptor)), "")


def require_version(gate: VersionGate, descriptor: Descriptor) -> None:
    """Raises: 55000 if the cluster may have a node that would misread the definition."""
    if not gate.allows(SINCE) and (feature := new_feature(descriptor)):
        raise too_early(descriptor, feature)


def too_early(descriptor: Descriptor, feature: str) -> QueryError:
    """The error for a definition that has to wait for the end of the upgrade."""
    return QueryError(
        f'"{descriptor.name}" cannot use {feature} until the cluster\'s version is {SINCE.label}',
        "55000",
        hint="Finish the upgrade of all nodes, and reset cluster.hold_version.",
    )


def _features(descriptor: Descriptor) -> Iterator[str]:
    match descriptor:
        case Table():
            yield from _of_table(descriptor)
        case View() | CompositeType():
            yield from _of_columns(descriptor.columns)
        case Domain():
            yield _of_values(descriptor)
        case Routine():
            yield from map(_of_oid, _oids_in(descriptor))
        case Database():
            yield from _of_database(descriptor)
        case Collation():
            yield _of_collation(descriptor)
        case Extension(name=name, version=version) if version != FORMER_EXTENSIONS.get(name, version):
            yield f"version {version}"
        case Role() if descriptor.needs_admin_option:
            yield "the CREATEROLE of PostgreSQL 16"
        case Role() if descriptor.memberships:
            yield "a membership with the option INHERIT or SET"
    if any(grant.explicit or MAINTAIN in grant.rights for grant in grants_in(descriptor)):
        yield "the privilege MAINTAIN"
    roles = roles_named(descriptor) | ({descriptor.id} if isinstance(descriptor, Role) else set())
    yield from (f"the role {PREDEFINED[oid].name}" for oid in NEWER_ROLES if oid in roles)
    yield max(map(_of_expression, expressions_of(descriptor)), default="")  # a set has no first one


def _of_table(table: Table) -> Iterator[str]:
    yield from _of_columns(table.columns)
    if not all(check.enforced for check in table.checks) or not all(key.enforced for key in table.foreign_keys):
        yield "NOT ENFORCED"
    for index in table.indexes:
        if index.exclusion and table.partitioning is not None:
            yield "EXCLUDE on a partitioned table"
        for part in index.columns:
            yield "an index in the order of a language" if part.order else _of_values(part)
            if part.operator_class and part.operator_class in _operator_classes():
                yield f"the operator class {part.operator_class}"
    for key in table.partitioning.columns if table.partitioning else ():
        yield "range partitions in the order of a language" if key.order else _of_values(key)
    if table.text_order is not None:
        yield ORDERED_EXPRESSION


def _of_columns(columns: Iterable[Column]) -> Iterator[str]:
    for column in columns:
        if column.type_oid in LATER_VECTOR_OIDS:  # also a dropped one, because rows still hold its values
            yield _of_values(column)
        elif column.dropped:
            continue
        elif column.virtual:
            yield "a virtual generated column"
        elif column.not_null_constraint is not None:
            yield "a NOT NULL constraint of PostgreSQL 18"
        elif column.collation:
            yield _of_values(column)


def _of_values(holder: Column | Domain | IndexColumn | PartitionColumn) -> str:
    if holder.type_oid in LATER_VECTOR_OIDS:
        return "the type halfvec"
    return f"COLLATE {holder.collation}" if holder.collation in _COLLATIONS else ""


@cache
def _operator_classes() -> frozenset[str]:
    return frozenset(row.opcname for row in pgdata.opclasses() if row.oid in LATER_VECTOR_OIDS)


def _oids_in(routine: Routine) -> Iterator[int]:
    """Its types and functions. A built-in function has a descriptor too, once a user's operator or cast calls it."""
    yield from (routine.id, routine.result_type)
    yield from (parameter.type_oid for parameter in routine.parameters)
    yield from (oid for cast in routine.casts for oid in (cast.source, cast.target))
    if routine.aggregate is not None:
        yield from (routine.aggregate.transition, routine.aggregate.final, routine.aggregate.state_type)


def _of_oid(oid: int) -> str:
    row = pgdata.proc_by_oid(oid) if pgdata.is_newer(oid) or oid in LATER_VECTOR_OIDS else None
    if row is not None:
        return f"the function {row.proname}"
    return _VECTOR if oid in LATER_VECTOR_OIDS else ""


def _of_database(database: Database) -> Iterator[str]:
    if database.text_order or database.locale or database.provider != "c":
        yield f'the locale "{database.locale or database.collate}"'
    if database.postgresql_version != DEFAULT_VERSION:
        yield VERSION_SETTING


def _of_collation(collation: Collation) -> str:
    if collation.provider == "b":
        return "the builtin provider"
    locale = collation.locale or "C"
    is_new_name = collation.provider == "c" and locale not in libc_collations() and libc_order(locale)
    return f'the C library\'s order of "{locale}"' if collation.order or is_new_name else ""


@lru_cache(maxsize=1024)  # every change of a table asks about all its expressions
def _of_expression(text: str) -> str:
    found = (_of_oid(int(match["oid"])) if match["oid"] else match["words"] for match in _IN_TEXT.finditer(text))
    return next(filter(None, found), "")
