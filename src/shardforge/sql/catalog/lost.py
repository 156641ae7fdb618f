"""A catalog of which definitions are lost: what is left, made whole enough to be read, and what is missing by name.

A lone node comes to this when its catalog's files and their copy are damaged in the same place
(`shard.repair.salvage`). What names of databases and schemas are left is told by the rows that keep names unique.
PURE.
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
"""An object's kind, its database's id, and what it is."""

_WORDS: Final = {"relation": "table or view", "routine": "function"}


class Readable(NamedTuple):
    """The readable part of a damaged catalog."""

    descriptors: list[Described]
    lost: Mapping[int, Sequence[str]]
    """Descriptions of the lost objects, by their database; 0 stands for the cluster."""


def readable(found: Sequence[Described], names: Iterable[tuple[NameOf, int]]) -> Readable:
    """Make a catalog of the descriptors that are left. `names`: which object has which name, as far as that is left."""
    holders: dict[tuple[str, int, int], list[str]] = {}
    for name, oid in names:  # a table's indexes have names too
        holders.setdefault((name.kind, name.database, oid), []).append(name.name)
    descriptors, unreadable = _without_unknown_types(found)
    known = {(kind, database, described.id) for kind, database, described in descriptors}
    made = [*_databases(descriptors, known, holders)]
    made += _schemas(descriptors, known, holders)
    lost: dict[int, list[str]] = {}
    for (kind, database, oid), named in sorted(holders.items(), key=lambda item: item[1]):
        if (kind, database, oid) not in known:
            shown = ", ".join(f'"{name}"' for name in named)
            lost.setdefault(database, []).append(f"the definition of {_WORDS.get(kind, kind)} {shown} is lost")
    for database, table in unreadable:
        lost.setdefault(database, []).append(f'the definition of a type of table "{table}" is lost')
    return Readable([*descriptors, *made], lost)


def _without_unknown_types(found: Sequence[Described]) -> tuple[list[Described], list[tuple[int, str]]]:
    """The descriptors without relations that have a column of a type that is lost; which these are."""
    types = {described.id for _, _, described in found if isinstance(described, UserType)}
    types |= {domain.id for domain in INFORMATION_DOMAINS}
    kept: list[Described] = []
    unreadable = []
    for kind, database, described in found:
        if isinstance(described, (Table, View)):
            used = [column.type_oid for column in described.columns if column.type_oid >= COMPOSITE_OIDS.start]
            if any(base_of(oid) not in types for oid in used):
                unreadable.append((database, described.name))
                continue
            if isinstance(described, Table):
                described = _without_lost_domains(described, types)
        kept.append((kind, database, described))
    return kept, unreadable


def _without_lost_domains(table: Table, types: set[int]) -> Table:
    """A column of a domain that is lost has the type below it."""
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
    """The databases that something is in, and that are lost themselves."""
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
    """Stand-ins for lost schemas that readable objects belong to."""
    needed = {(database, getattr(described, "schema_id", 0)) for _, database, described in descriptors if database}
    for database, oid in sorted(needed):
        if oid and oid not in SYSTEM_SCHEMAS.values() and ("schema", database, oid) not in known:
            name = names.get(("schema", database, oid))
            made_up = "public" if oid == PUBLIC_SCHEMA else f"schema_{oid}"
            yield "schema", database, Schema(oid, made_up if name is None else name[0], database)
