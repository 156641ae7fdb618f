"""Builds a readable catalog when stored object definitions (descriptors) are lost to corruption. PURE.

This is needed on a single node when the catalog's files and their redundant copy are corrupt at the same location
(`shard.repair.salvage`). `readable` drops the relations that use a lost type, adds placeholders for lost databases and
schemas, and lists the lost objects. The names of lost objects are recovered from the separate rows that keep names
unique.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from shardforge.encoding.storedtypes import COMPOSITE_OIDS
from shardforge.sql.catalog.codec import NameOf
from shardforge.sql.catalog.descriptors import (
    DEFAULT_CTYPE,
    DOMAIN_OIDS,
    PUBLIC_SCHEMA,
    Database,
    Schema,
    Table,
    UserType,
    View,
)
from shardforge.sql.catalog.kinds import Descriptor
from shardforge.sql.catalog.snapshot import SYSTEM_SCHEMAS
from shardforge.sql.catalog.system_domains import INFORMATION_DOMAINS
from shardforge.sql.catalog.usertypes import base_of

type Described = tuple[str, int, Descriptor]
"""An object's kind, database id and descriptor."""

_KIND_NAMES: Final = {"relation": "table or view", "routine": "function"}


class Readable(NamedTuple):
    """The readable part of a corrupt catalog."""

    descriptors: list[Described]
    lost: Mapping[int, Sequence[str]]
    """Descriptions of the lost objects, by database id. Cluster-wide objects are under 0."""


def readable(found: Sequence[Described], names: Iterable[tuple[NameOf, int]]) -> Readable:
    """Build a catalog from the surviving descriptors. `names` holds the surviving (name, oid) rows."""
    names_by_object: dict[tuple[str, int, int], list[str]] = {}
    for name, oid in names:  # a table's indexes have names too
        names_by_object.setdefault((name.kind, name.database, oid), []).append(name.name)
    descriptors, unreadable = _without_unknown_types(found)
    known = {(kind, database, descriptor.id) for kind, database, descriptor in descriptors}
    placeholders = [*_databases(descriptors, known, names_by_object)]
    placeholders += _schemas(descriptors, known, names_by_object)
    lost: dict[int, list[str]] = {}
    for (kind, database, oid), named in sorted(names_by_object.items(), key=lambda item: item[1]):
        if (kind, database, oid) not in known:
            quoted = ", ".join(f'"{name}"' for name in named)
            lost.setdefault(database, []).append(f"the definition of {_KIND_NAMES.get(kind, kind)} {quoted} is lost")
    for database, table in unreadable:
        lost.setdefault(database, []).append(f'the definition of a type of table "{table}" is lost')
    return Readable([*descriptors, *placeholders], lost)


def _without_unknown_types(found: Sequence[Described]) -> tuple[list[Described], list[tuple[int, str]]]:
    """Remove the relations with a column of a lost type.

    Returns the remaining descriptors, and the (database id, name) of each removed relation.
    """
    types = {descriptor.id for _, _, descriptor in found if isinstance(descriptor, UserType)}
    types |= {domain.id for domain in INFORMATION_DOMAINS}
    kept: list[Described] = []
    unreadable = []
    for kind, database, descriptor in found:
        if isinstance(descriptor, (Table, View)):
            used = [column.type_oid for column in descriptor.columns if column.type_oid >= COMPOSITE_OIDS.start]
            if any(base_of(oid) not in types for oid in used):
                unreadable.append((database, descriptor.name))
                continue
            if isinstance(descriptor, Table):
                descriptor = _without_lost_domains(descriptor, types)
        kept.append((kind, database, descriptor))
    return kept, unreadable


def _without_lost_domains(table: Table, types: set[int]) -> Table:
    """Give each column of a lost domain the domain's base type."""
    columns = tuple(
        replace(column, domain=0) if column.domain in DOMAIN_OIDS and column.domain & ~1 not in types else column
        for column in table.columns
    )
    return table if columns == table.columns else replace(table, columns=columns)


def _databases(
    descriptors: Iterable[Described],
    known: set[tuple[str, int, int]],
    names: Mapping[tuple[str, int, int], Sequence[str]],
) -> Iterable[Described]:
    """Placeholders for lost databases that readable objects belong to."""
    for oid in sorted({database for _, database, _ in descriptors if database}):
        if ("database", 0, oid) not in known:
            name = names.get(("database", 0, oid))
            shown = f"database_{oid}" if name is None else name[0]
            yield "database", 0, Database(id=oid, name=shown, ctype=DEFAULT_CTYPE)


def _schemas(
    descriptors: Iterable[Described],
    known: set[tuple[str, int, int]],
    names: Mapping[tuple[str, int, int], Sequence[str]],
) -> Iterable[Described]:
    """Placeholders for lost schemas that readable objects belong to."""
    needed = {(database, getattr(descriptor, "schema_id", 0)) for _, database, descriptor in descriptors if database}
    for database, oid in sorted(needed):
        if oid and oid not in SYSTEM_SCHEMAS.values() and ("schema", database, oid) not in known:
            name = names.get(("schema", database, oid))
            fallback_name = "public" if oid == PUBLIC_SCHEMA else f"schema_{oid}"
            yield "schema", database, Schema(oid, fallback_name if name is None else name[0], database)
