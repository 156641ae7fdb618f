"""Plans a restore of everything, one database, or one table, as new objects beside those that are there.

A plan is made once, from the catalog's rows as they were at the moment that is restored, and written down: whoever goes
on with an interrupted restore uses the same numbers. Nothing of it is in the catalog before all data is there.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, TypeVar

import msgspec
from msgspec.structs import replace

from shardforge.encoding.keys import prefix_end
from shardforge.encoding.storedtypes import RECORD_OIDS, ROW_OIDS
from shardforge.errors import QueryError
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.descriptors import (
    PUBLIC_SCHEMA,
    SUPERUSER,
    Column,
    CompositeType,
    Database,
    Domain,
    Enum,
    Extension,
    RangeType,
    Role,
    Routine,
    Schema,
    Sequence,
    Table,
    UserType,
    View,
    fields_of,
)
from shardforge.sql.catalog.named_objects import NamedObject, SearchConfiguration
from shardforge.sql.catalog.numbers import Numbers, lasting, renumber
from shardforge.sql.catalog.object_names import dictionaries_of
from shardforge.sql.catalog.snapshot import CatalogSnapshot, Descriptor
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.catalog.typenames import types_below, types_of
from shardforge.sql.pgdata import EXTENSION_OIDS, extension_of

CATALOG_SPANS: Final = tuple((start, prefix_end(start)) for start in (codec.CATALOG_PREFIX, codec.SEQUENCE_PREFIX))
"""Where the rows are that a plan is made from."""

Object = Table | View | Sequence | UserType | Extension | Routine | NamedObject | Schema
O = TypeVar("O", bound=Object)  # noqa: E741


class Selection(msgspec.Struct, frozen=True):
    """The objects to restore; all empty: everything."""

    database: str = ""
    table: str = ""
    """[SCHEMA.]NAME in the database."""
    name: str = ""
    """The new name of the database or the table; empty: as it was."""


class Plan(msgspec.Struct, frozen=True):
    """The objects that a restore makes."""

    rows: tuple[bytes, ...]
    """The new objects' descriptors, as the catalog keeps them."""
    tables: tuple[tuple[Table, Table], ...]
    """Tables as they were, and as they are to be."""
    positions: dict[int, bytes]
    """Where sequences are, by their new storage."""
    notices: tuple[str, ...] = ()
    """Notices for the user."""
    types: dict[int, int] = {}
    """The new oids of types, by their old ones."""


class Contents:
    """The catalog of a backup at one moment."""

    def __init__(self, rows: Iterable[tuple[bytes, bytes]]) -> None:
        self.roles: dict[int, Role] = {}
        self.databases: dict[int, Database] = {}
        self.objects: dict[int, list[Object]] = {}
        self.positions: dict[int, bytes] = {}
        for key, value in rows:
            if key.startswith(codec.SEQUENCE_PREFIX):
                self.positions[int.from_bytes(key[-8:], "big") - (1 << 63)] = value
                continue
            database, found = codec.decode_row(value)
            if isinstance(found, Role):
                self.roles[found.id] = found
            elif isinstance(found, Database):
                self.databases[found.id] = found
            else:
                self.objects.setdefault(database, []).append(_usable(found))
        self.objects = {database: lasting(objects) for database, objects in self.objects.items()}

    def database(self, name: str) -> Database:
        """The database of that name. Raises 3D000."""
        for found in self.databases.values():
            if found.name == name:
                return found
        raise QueryError(f'the backup has no database "{name}" at that moment', "3D000")


def _usable(found: Object) -> Object:
    """A table without indexes that were being built: they have not all entries."""
    if isinstance(found, Table):
        return replace(found, indexes=tuple(index for index in found.indexes if index.state == "public"))
    return found


class Planner:
    """Makes the plan of one restore."""

    def __init__(self, catalog: CatalogStore, contents: Contents) -> None:
        self._catalog = catalog
        self._contents = contents
        self._oids: dict[int, int] = {0: 0}
        self._made: list[tuple[int, Descriptor]] = []
        """(old database, object as it was, but for its names)"""
        self._notices: list[str] = []

    async def plan(self, wanted: Selection) -> Plan:
        """The plan. Raises QueryError when it is in the way of what is there, or when there is no such thing."""
        if wanted.table:
            await self._one_table(wanted)
        elif wanted.database:
            database = self._contents.database(wanted.database)
            await self._one_database(replace(database, name=wanted.name or database.name))
        else:
            await self._everything()
        return self._finished()

    def _finished(self) -> Plan:
        numbers = Numbers(self._oids)
        rows, tables, positions = [], [], {}
        for database, found in self._made:
            new = numbers.descriptor(found)
            rows.append(codec.encode_row(numbers.of(database), new))
            if isinstance(found, Table) and isinstance(new, Table):
                tables.append((found, new))
            if isinstance(found, (Table, Sequence)):
                position = self._contents.positions.get(found.storage_id or found.id)
                if position is not None:
                    positions[numbers.of(found.id)] = position
        types = {old: new for old, new in self._oids.items() if old >= RECORD_OIDS.start}
        return Plan(tuple(rows), tuple(tables), positions, tuple(self._notices), types)

    async def _make(self, database: int, found: Descriptor) -> None:
        await renumber(self._catalog, found, self._oids)
        self._made.append((database, found))

    # ---- everything, or a database ---------------------------------------------------------------

    async def _everything(self) -> None:
        for role in self._contents.roles.values():
            known = self._catalog.role_named(role.name)
            if known is not None:
                self._oids[role.id] = known.id
            await self._make(0, role)
        for database in self._contents.databases.values():
            await self._database(database)

    async def _one_database(self, database: Database) -> None:
        self._know_roles()
        await self._database(database)

    async def _database(self, database: Database) -> None:
        known = self._catalog.database_named(database.name)
        if known is not None:
            inside = self._catalog.current(database.name)
            if any(True for _ in inside.relations()) or any(True for _ in inside.types()):
                raise QueryError(
                    f'database "{database.name}" is there already, and not empty',
                    "42P04",
                    hint=f'Restore it beside that one: --database "{database.name}" --as NEW_NAME',
                )
            self._oids[database.id] = known.id
            self._know_schemas(database.id, inside)
        await self._make(0, database)
        for found in self._contents.objects.get(database.id, []):
            await self._make(database.id, found)

    def _know_roles(self) -> None:
        """Owners are who has their names here."""
        for role in self._contents.roles.values():
            known = self._catalog.role_named(role.name)
            self._oids[role.id] = SUPERUSER if known is None else known.id

    def _know_schemas(self, database: int, inside: CatalogSnapshot) -> None:
        for found in self._contents.objects.get(database, []):
            known = inside.schema_by_name(found.name) if isinstance(found, Schema) else None
            if known is not None:
                self._oids[found.id] = known.id

    # ---- a table beside the living ones ----------------------------------------------------------

    async def _one_table(self, wanted: Selection) -> None:
        old = self._contents.database(wanted.database)
        inside = self._catalog.current(wanted.database)
        self._know_roles()
        self._oids[old.id] = inside.database.id
        objects = self._contents.objects.get(old.id, [])
        schemas = {found.id: found for found in objects if isinstance(found, Schema)}
        table = self._table_named(wanted.table, objects, schemas)
        names = _Names(inside, schemas)
        self._know_schemas(old.id, inside)
        if schemas[table.schema_id].id not in self._oids and table.schema_id != PUBLIC_SCHEMA:
            await self._make(old.id, schemas[table.schema_id])
        for oid in sorted(types_of(table)):
            await self._type(old.id, oid, objects, names)
        name = wanted.name or table.name
        if not names.is_free(table.schema_id, name):
            raise QueryError(
                f'relation "{name}" is there already', "42P07", hint=f"Give it another name: --as {name}_restored"
            )
        names.take(table.schema_id, name)
        for found in objects:
            if isinstance(found, Sequence):
                await self._sequence_of(old.id, found, table, names)
        indexes = tuple(
            replace(index, name=names.free(table.schema_id, index.name)) if index.name else index
            for index in table.indexes
        )
        for key in table.foreign_keys:
            self._notices.append(f'foreign key "{key.name}" is left out: its rows may not be in the other table')
        for trigger in table.triggers:
            self._notices.append(f'trigger "{trigger.name}" is left out')
        await self._make(
            old.id, replace(table, name=name, indexes=indexes, foreign_keys=(), referenced_by=(), triggers=())
        )

    def _table_named(self, wanted: str, objects: list[Object], schemas: dict[int, Schema]) -> Table:
        schema, _, name = wanted.rpartition(".")
        for found in objects:
            if (
                isinstance(found, Table)
                and found.name == name
                and schemas[found.schema_id].name == (schema or "public")
            ):
                return found
        raise QueryError(f'the backup has no table "{wanted}" at that moment', "42P01")

    async def _type(self, database: int, oid: int, objects: list[Object], names: _Names) -> None:
        """The living type, if values mean the same in it; else one beside it."""
        if oid in self._oids:
            return
        if oid in EXTENSION_OIDS:
            if not names.has_type(oid):
                raise QueryError(f'the table needs extension "{extension_of(oid)}"', "42704")
            return
        if oid in ROW_OIDS:
            self._row_type(oid, objects, names)
            return
        found = next(known for known in objects if isinstance(known, UserType | NamedObject) and known.id == oid)
        if isinstance(found, NamedObject):
            await self._object(database, found, objects, names)
            return
        for below in sorted(types_below(found)):
            await self._type(database, below, objects, names)
        known = names.type(found)
        if known is not None and self._same(found, known):
            self._oids[found.id] = known.id
            return
        name = names.free(found.schema_id, found.name)
        if name != found.name:
            self._notices.append(f'type "{found.name}" has changed: the column\'s is restored as "{name}"')
        await self._make(database, replace(found, name=name))

    def _row_type(self, oid: int, objects: list[Object], names: _Names) -> None:
        """Take the row type of a living table, which must still have its columns. Raises: 42704."""
        old = next(known for known in objects if isinstance(known, Table | View) and known.type_oid == oid)
        known = names.relation(old)
        if known is None or [_field(one) for one in fields_of(old)] != [_field(one) for one in fields_of(known)]:
            message = f'the table needs the row type of "{old.name}" as it was then'
            raise QueryError(message, "42704", hint="Restore the whole database under another name.")
        self._oids[oid] = known.type_oid

    async def _object(self, database: int, found: NamedObject, objects: list[Object], names: _Names) -> None:
        """The living configuration or dictionary, if it is the same; else one beside it."""
        for below in sorted(dictionaries_of(found)) if isinstance(found, SearchConfiguration) else ():
            await self._type(database, below, objects, names)
        known, name, number = names.object(found, found.name), found.name, 0
        if known is not None:
            new = Numbers(self._oids).descriptor(found)
            if replace(new, id=known.id, owner=known.owner, version=known.version, comment=known.comment) == known:
                self._oids[found.id] = known.id
                return
            while names.object(found, name) is not None:
                number += 1
                name = f"{found.name}{number}"
            self._notices.append(f'"{found.name}" has changed: the table\'s is restored as "{name}"')
        await self._make(database, replace(found, name=name))

    def _same(self, old: UserType, known: UserType) -> bool:
        """Whether the living type takes every value of the old one."""
        if isinstance(old, Enum) and isinstance(known, Enum):
            return {(label.name, label.order) for label in old.labels} <= {
                (label.name, label.order) for label in known.labels
            }
        if isinstance(old, RangeType) and isinstance(known, RangeType):
            return old.subtype == known.subtype
        if isinstance(old, CompositeType) and isinstance(known, CompositeType):
            fields = [
                [(column.name, column.type_oid, column.typmod, column.domain) for column in found.columns]
                for found in (Numbers(self._oids).descriptor(old), known)
            ]
            return fields[0] == fields[1]
        if not isinstance(old, Domain) or not isinstance(known, Domain):
            return False
        new = Numbers(self._oids).descriptor(old)
        return (new.type_oid, new.typmod, new.parent, new.not_null, {c.expression for c in new.checks}) == (
            known.type_oid,
            known.typmod,
            known.parent,
            known.not_null,
            {c.expression for c in known.checks},
        )

    async def _sequence_of(self, database: int, sequence: Sequence, table: Table, names: _Names) -> None:
        """A sequence of the table, or one that its defaults name."""
        if sequence.owned_by is not None and sequence.owned_by[0] == table.id:
            await self._make(database, replace(sequence, name=names.free(sequence.schema_id, sequence.name)))
        elif any(f"'{sequence.id}'::reg" in (column.default or "") for column in table.columns):
            known = names.sequence(sequence)
            if known is not None:
                self._oids[sequence.id] = known.id
            else:
                await self._make(database, replace(sequence, owned_by=None))


def _field(column: Column) -> tuple[str, int, int]:
    return column.name, column.type_oid, column.typmod


class _Names:
    """Names in a living database, for objects of a backup."""

    def __init__(self, inside: CatalogSnapshot, schemas: dict[int, Schema]) -> None:
        self._inside = inside
        self._schemas = schemas
        self._taken: set[tuple[int, str]] = set()

    def _schema(self, old: int) -> Schema | None:
        return self._inside.schema_by_name(self._schemas[old].name)

    def is_free(self, schema: int, name: str) -> bool:
        """Whether a relation or type of that name can be made."""
        known = self._schema(schema)
        if (schema, name) in self._taken:
            return False
        return known is None or (
            self._inside.relation_in(known, name) is None and self._inside.type_in(known, name) is None
        )

    def take(self, schema: int, name: str) -> None:
        """The name is used."""
        self._taken.add((schema, name))

    def free(self, schema: int, wanted: str) -> str:
        """The name, or it with the first number that makes it free."""
        name, number = wanted, 0
        while not self.is_free(schema, name):
            number += 1
            name = f"{wanted}{number}"
        self.take(schema, name)
        return name

    def object(self, old: NamedObject, name: str) -> NamedObject | None:
        """The living object of that kind and name."""
        known = self._schema(old.schema_id)
        return None if known is None else self._inside.objects.named(type(old), known.id, name)

    def type(self, old: UserType) -> UserType | None:
        """The living type of the same name."""
        known = self._schema(old.schema_id)
        return None if known is None else self._inside.type_in(known, old.name)

    def relation(self, old: Table | View) -> Table | View | None:
        """The living table or view with the name of one in the backup."""
        schema = self._schema(old.schema_id)
        found = None if schema is None else self._inside.relation_in(schema, old.name)
        return found if isinstance(found, Table | View) else None

    def has_type(self, oid: int) -> bool:
        """Whether the living database has the extension of a type."""
        return self._inside.has_type(oid)

    def sequence(self, old: Sequence) -> Sequence | None:
        """The living sequence of the same name."""
        known = self._schema(old.schema_id)
        found = None if known is None else self._inside.relation_in(known, old.name)
        return found if isinstance(found, Sequence) else None
