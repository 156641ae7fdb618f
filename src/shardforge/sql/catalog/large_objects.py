"""Defines the tables that store a database's large objects, and the privilege checks on them.

    pg_toast.pg_largeobject_metadata   oid, owner, access list
    pg_toast.pg_largeobject            loid, pageno, data: pages of 2048 bytes, the last one shorter

These are ordinary tables, created with the database's first large object. Backups, database copies and shards therefore
need no special handling for large objects. The system catalogs of the same names are derived from them.

Source: PostgreSQL 15, src/include/catalog/pg_largeobject.h, src/include/storage/large_object.h.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

import msgspec

from shardforge.errors import QueryError
from shardforge.ids import TableId
from shardforge.sql.catalog.descriptors import SUPERUSER, Column, Table
from shardforge.sql.catalog.grants import AccessList, Grant
from shardforge.sql.catalog.indexes import Index, IndexColumn
from shardforge.sql.catalog.privileges import Access
from shardforge.sql.catalog.snapshot import PG_TOAST, CatalogSnapshot
from shardforge.sql.catalog.table_parts import Sharding
from shardforge.sql.types import oids

PAGE: Final = 2048
METADATA: Final = "pg_largeobject_metadata"
PAGES: Final = "pg_largeobject"
OIDS_NEEDED: Final = 4
ALL_RIGHTS: Final = "rw"
"""SELECT and UPDATE, the owner's default privileges."""

_encoder = msgspec.msgpack.Encoder()
_grants = msgspec.msgpack.Decoder(tuple[Grant, ...])


class LargeObjectTables(NamedTuple):
    """The two tables of a database."""

    metadata: Table
    pages: Table


class LargeObject(NamedTuple):
    """The metadata of a large object."""

    oid: int
    owner: int
    acl: AccessList = None

    def stored(self) -> tuple[int, int, bytes | None]:
        """The object's metadata row."""
        return self.oid, self.owner, None if self.acl is None else _encoder.encode(self.acl)

    @staticmethod
    def of_row(row: Sequence[object]) -> LargeObject:
        """Decode a metadata row."""
        oid, owner, acl = row
        assert isinstance(oid, int), "as stored"
        assert isinstance(owner, int), "as stored"
        return LargeObject(oid, owner, _grants.decode(acl) if isinstance(acl, bytes) else None)

    @property
    def grants(self) -> tuple[Grant, ...]:
        """The object's access list, or the default one."""
        return (Grant(self.owner, ALL_RIGHTS, self.owner),) if self.acl is None else self.acl

    def require(self, access: Access | None, right: str) -> None:
        """Raises: 42501 unless the user has the privilege `right` ('r' or 'w') on the object."""
        if access is None:
            return
        given = (grant for grant in self.grants if not grant.grantee or grant.grantee in access.roles)
        if all(right not in grant.rights for grant in given):
            raise QueryError(f"permission denied for large object {self.oid}", "42501")

    def require_owner(self, access: Access | None) -> None:
        """Raises: 42501 unless the user owns the object."""
        if access is not None and self.owner not in access.roles:
            raise QueryError(f"must be owner of large object {self.oid}", "42501")


def missing(oid: int) -> QueryError:
    """The error for a large object that does not exist."""
    return QueryError(f"large object {oid} does not exist", "42704")


def tables_of(catalog: CatalogSnapshot) -> LargeObjectTables | None:
    """The tables that hold a database's large objects; None before the first is created."""
    schema = catalog.schema_by_id(PG_TOAST)
    assert schema is not None, "every database has it"
    metadata, pages = (catalog.relation_in(schema, name) for name in (METADATA, PAGES))
    return LargeObjectTables(metadata, pages) if isinstance(metadata, Table) and isinstance(pages, Table) else None


def new_tables(numbers: Iterable[int]) -> LargeObjectTables:
    """Build the two tables for a database's first large object, from `OIDS_NEEDED` new oids."""
    metadata, metadata_index, pages, pages_index = map(TableId, numbers)
    return LargeObjectTables(
        _table(
            metadata,
            METADATA,
            (
                Column(1, "oid", oids.OID, not_null=True),
                Column(2, "lomowner", oids.OID),
                Column(3, "lomacl", oids.BYTEA),
            ),
            Index(metadata_index, "pg_largeobject_metadata_oid_index", 1, (IndexColumn(1, type_oid=oids.OID),)),
        ),
        _table(
            pages,
            PAGES,
            (
                Column(1, "loid", oids.OID, not_null=True),
                Column(2, "pageno", oids.INT4, not_null=True),
                Column(3, "data", oids.BYTEA, not_null=True),
            ),
            Index(
                pages_index,
                "pg_largeobject_loid_pn_index",
                1,
                (IndexColumn(1, type_oid=oids.OID), IndexColumn(2, type_oid=oids.INT4)),
            ),
        ),
    )


def _table(oid: TableId, name: str, columns: tuple[Column, ...], key: Index) -> Table:
    return Table(
        id=oid,
        name=name,
        schema_id=PG_TOAST,
        columns=columns,
        indexes=(msgspec.structs.replace(key, unique=True, primary=True),),
        sharding=Sharding("range"),
        layouts=(tuple((column.id, column.type_oid) for column in columns),),
        owner=SUPERUSER,
        storage_id=oid,
    )
