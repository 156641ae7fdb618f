"""pg_opclass, pg_opfamily, pg_amop and pg_amproc."""

from __future__ import annotations

from collections.abc import Iterator

from shardforge.sql import pgdata
from shardforge.sql.catalog.descriptors import SUPERUSER
from shardforge.sql.catalog.named_objects import NamedObject, OperatorClass, OperatorFamily
from shardforge.sql.catalog.operator_classes import ACCESS_METHODS
from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.catalog.snapshot import PG_CATALOG, CatalogSnapshot
from shardforge.sql.virtual.base import Record, cached_rows_of, cached_rows_of_each, rows_of
from shardforge.sql.virtual.built_in import rows_in_file
from shardforge.sql.virtual.row_cache import Divided


@cached_rows_of("pg_opclass")
def pg_opclass(ctx: VirtualContext) -> Iterator[Record]:
    """The built-in operator classes."""
    for row in pgdata.opclasses():
        extension = ctx.snapshot.extensions.named(row.extension)
        if extension is not None:
            yield {**row._asdict(), "opcnamespace": extension.schema_id, "opcfamily": row.oid}
        elif not row.extension:
            yield row._asdict()


@cached_rows_of_each("pg_opclass", Divided.BY_NAMED_OBJECT)
def own_opclass(ctx: VirtualContext, found: NamedObject) -> Iterator[Record]:
    """A user-defined operator class."""
    if isinstance(found, OperatorClass):
        yield {
            "oid": found.id,
            "opcmethod": ACCESS_METHODS[found.method],
            "opcname": found.name,
            "opcnamespace": found.schema_id,
            "opcowner": found.owner,
            "opcfamily": found.family,
            "opcintype": found.type_oid,
            "opcdefault": False,
            "opckeytype": 0,
        }


@rows_of("pg_opfamily")
def pg_opfamily(ctx: VirtualContext) -> Iterator[Record]:
    """Operator families."""
    yield from families(ctx.snapshot)
    for family in ctx.snapshot.objects.of_kind(OperatorFamily):
        yield _family(family.id, ACCESS_METHODS[family.method], family.name, family.schema_id, family.owner)


def families(snapshot: CatalogSnapshot) -> Iterator[Record]:
    """The built-in families. Each class of an extension is a family of its own, with the oid of the class."""
    for oid, method, name in pgdata.opfamilies():
        yield _family(oid, method, name, PG_CATALOG, SUPERUSER)
    for row in pgdata.opclasses():
        extension = snapshot.extensions.named(row.extension)
        if extension is not None:
            yield _family(row.oid, row.opcmethod, row.opcname, extension.schema_id, row.opcowner)


def _family(oid: int, method: int, name: str, schema: int, owner: int) -> Record:
    return {"oid": oid, "opfmethod": method, "opfname": name, "opfnamespace": schema, "opfowner": owner}


@rows_of("pg_amop")
def pg_amop(ctx: VirtualContext) -> Iterator[Record]:
    """The operators of families."""
    yield from rows_in_file("pg_catalog", "pg_amop", ctx)
    for family in ctx.snapshot.objects.of_kind(OperatorFamily):
        for member in family.members:
            if member.kind == "operator":
                yield {
                    "oid": member.oid,
                    "amopfamily": family.id,
                    "amoplefttype": member.left,
                    "amoprighttype": member.right,
                    "amopstrategy": member.number,
                    "amoppurpose": "o" if member.sort_family else "s",
                    "amopopr": member.target,
                    "amopmethod": ACCESS_METHODS[family.method],
                    "amopsortfamily": member.sort_family,
                }


@rows_of("pg_amproc")
def pg_amproc(ctx: VirtualContext) -> Iterator[Record]:
    """The support functions of families."""
    yield from rows_in_file("pg_catalog", "pg_amproc", ctx)
    for family in ctx.snapshot.objects.of_kind(OperatorFamily):
        for member in family.members:
            if member.kind == "function":
                yield {
                    "oid": member.oid,
                    "amprocfamily": family.id,
                    "amproclefttype": member.left,
                    "amprocrighttype": member.right,
                    "amprocnum": member.number,
                    "amproc": member.target,
                }
