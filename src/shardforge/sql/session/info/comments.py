"""Looks up the comments on objects, for obj_description."""

from __future__ import annotations

from shardforge.encoding.storedtypes import COMPOSITE_OIDS
from shardforge.sql.catalog.descriptors import FIRST_USER_OID
from shardforge.sql.catalog.kinds import AUTHID, BY_CATALOG, DATABASE
from shardforge.sql.catalog.large_objects import tables_of
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.objects.addresses import Address, from_shown, locate
from shardforge.sql.objects.edits import comment_of
from shardforge.sql.virtual.comments import system_descriptions


def comment_on(snapshot: CatalogSnapshot, oid: int, catalog: str | None) -> str | None:
    """Return an object's comment. `catalog` names the catalog table that lists the object, or is None for any."""
    listing = None if catalog is None else snapshot.virtual.get(("pg_catalog", catalog))
    if catalog is None:
        classes = [one for one in BY_CATALOG if one not in (AUTHID, DATABASE)]
    else:
        classes = [listing.id] if listing is not None and listing.id not in (AUTHID, DATABASE) else []
    for class_oid in classes:
        if (found := locate(snapshot, from_shown(snapshot, Address(class_oid, oid)))) is not None:
            text = comment_of(found)
            # A composite type shares its oid with its row in pg_class, which has no comment.
            if text is not None or (oid >= FIRST_USER_OID and oid not in COMPOSITE_OIDS):
                return text
    if catalog == "pg_largeobject":
        tables = tables_of(snapshot)
        return None if tables is None else tables.metadata.column_comments.get(oid)
    return None if listing is None else system_descriptions().get((listing.id, oid))
