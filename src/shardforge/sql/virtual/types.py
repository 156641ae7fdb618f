"""pg_type, pg_enum, pg_range and pg_collation. pg_type includes the row types of tables and views."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from typing import Final

from shardforge.encoding.storedtypes import is_composite, multirange_of
from shardforge.sql import pgdata
from shardforge.sql.catalog.collations import NEWER, collatable, collation_oid
from shardforge.sql.catalog.descriptors import SUPERUSER, CompositeType, Domain, Enum, RangeType, Table, UserType, View
from shardforge.sql.catalog.extensions import EVERY
from shardforge.sql.catalog.named_objects import Collation
from shardforge.sql.catalog.object_names import objects
from shardforge.sql.catalog.privileges import list_text
from shardforge.sql.catalog.relations import VirtualContext, VirtualTable
from shardforge.sql.catalog.snapshot import PG_CATALOG, SYSTEM_SCHEMAS
from shardforge.sql.catalog.system_domains import INFORMATION_DOMAINS
from shardforge.sql.stored.printer import expression_text
from shardforge.sql.types import oids
from shardforge.sql.types.floats import single
from shardforge.sql.types.registry import type_by_oid
from shardforge.sql.virtual.base import Record, all_tables, cached_rows_of, cached_rows_of_each, rows_of
from shardforge.sql.virtual.row_cache import Divided, Printed

_RANGES: Final = (
    # range, subtype, multirange, collation, operator class
    (3904, 23, 4451, 0, 1978),
    (3906, 1700, 4532, 0, 3125),
    (3908, 1114, 4533, 0, 3128),
    (3910, 1184, 4534, 0, 3127),
    (3912, 1082, 4535, 0, 3122),
    (3926, 20, 4536, 0, 3124),
)


_ANALYZERS: Final = {
    "array_in": "array_typanalyze",
    "range_in": "range_typanalyze",
    "multirange_in": "multirange_typanalyze",
    "tsvectorin": "ts_typanalyze",
}
"""pg_type.typanalyze, by the type's input function."""

_FUNCTION_COLUMNS: Final = ("typsubscript", "typinput", "typoutput", "typreceive", "typsend", "typmodin", "typmodout")
"""The columns that `pgdata` holds as function names."""

_DEFAULTS: Final[Record] = {
    "typispreferred": False,
    "typisdefined": True,
    "typdelim": ",",
    "typrelid": 0,
    "typsubscript": 0,
    "typelem": 0,
    "typmodin": 0,
    "typmodout": 0,
    "typanalyze": 0,
    "typnotnull": False,
    "typbasetype": 0,
    "typtypmod": -1,
    "typndims": 0,
    "typcollation": 0,
}


@cache
def function_named(name: str) -> int:
    """The oid of an internal function by name, or 0 if there is none."""
    found = pgdata.procs_named(name, EVERY)
    return found[0].oid if found else 0


@cache
def _system_types() -> tuple[Record, ...]:
    return tuple(map(_system_type, pgdata.types()))


@cache
def _extension_types(name: str) -> tuple[Record, ...]:
    return tuple(_system_type(t) for t in pgdata.extension_types() if pgdata.extension_of(t.oid) == name)


def _system_type(t: pgdata.TypeRow) -> Record:
    return {
        **_DEFAULTS,
        **t._asdict(),
        **{column: function_named(getattr(t, column)) for column in _FUNCTION_COLUMNS},
        "typnamespace": PG_CATALOG,
        "typowner": 10,
        "typanalyze": function_named(_ANALYZERS.get(t.typinput, "")),
    }


def _io_functions(prefix: str) -> Record:
    return {
        "typinput": function_named(f"{prefix}_in"),
        "typoutput": function_named(f"{prefix}_out"),
        "typreceive": function_named(f"{prefix}_recv"),
        "typsend": function_named(f"{prefix}_send"),
    }


def _ownership(ctx: VirtualContext, found: UserType) -> Record:
    return {"typnamespace": found.schema_id, "typowner": found.owner, "typacl": list_text(ctx.snapshot, found.acl)}


def _row_and_array(relation: Table | View | CompositeType | VirtualTable) -> Iterator[Record]:
    """A relation's row type, and then its array type."""
    if isinstance(relation, VirtualTable):
        schema, owner = SYSTEM_SCHEMAS[relation.schema], SUPERUSER
    else:
        schema, owner = relation.schema_id, relation.owner
    common: Record = {**_DEFAULTS, "typnamespace": schema, "typowner": owner, "typalign": "d"}
    yield {
        **common,
        **_io_functions("record"),
        "oid": relation.type_oid,
        "typname": relation.name,
        "typlen": -1,
        "typbyval": False,
        "typtype": "c",
        "typcategory": "C",
        "typrelid": relation.id,
        "typarray": relation.array_type_oid,
        "typstorage": "x",
    }
    yield {**common, **_array_type(relation.array_type_oid, f"_{relation.name}", relation.type_oid)}


def _enum_type(ctx: VirtualContext, enum: Enum) -> Iterator[Record]:
    common: Record = {**_DEFAULTS, **_ownership(ctx, enum), "typalign": "i"}
    yield {
        **common,
        **_io_functions("enum"),
        "oid": enum.id,
        "typname": enum.name,
        "typlen": 4,
        "typbyval": True,
        "typtype": "e",
        "typcategory": "E",
        "typarray": enum.id + 1,
        "typstorage": "p",
    }
    yield {**common, **_array_over(ctx, enum)}


def _domain_type(ctx: VirtualContext, domain: Domain) -> Iterator[Record]:
    base = _base_type_row(domain.type_oid)
    common: Record = {
        **base,
        **_ownership(ctx, domain),
        "typispreferred": False,
        "typsubscript": 0,
        "typelem": 0,
        "typcollation": collation_oid(domain.collation, domain.type_oid),
    }
    yield {
        **common,
        "oid": domain.id,
        "typname": domain.name,
        "typtype": "d",
        "typarray": domain.id + 1,
        "typinput": function_named("domain_in"),
        "typreceive": function_named("domain_recv"),
        "typmodin": 0,
        "typmodout": 0,
        "typanalyze": 0,
        "typnotnull": domain.not_null,
        "typbasetype": domain.parent or domain.type_oid,
        "typtypmod": -1 if domain.parent else domain.typmod,
        "typdefaultbin": domain.default,
        "typdefault": None if domain.default is None else Printed(expression_text, domain.default),
    }
    yield {**common, **_array_over(ctx, domain), "typalign": "d" if base["typalign"] == "d" else "i"}


@cache
def _types_by_oid(extension: str) -> dict[int, Record]:
    return {row["oid"]: row for row in (*_system_types(), *_extension_types(extension))}


def _base_type_row(oid: int) -> Record:
    """The pg_type row of a domain's base type.

    For an enum, this is int4's row with enum's category and output function.
    """
    found = _types_by_oid(pgdata.extension_of(oid))
    if oid in found:
        return found[oid]
    if is_composite(oid):
        return {**found[oids.RECORD], "typcategory": "C"}
    return {**found[oids.INT4], "typcategory": "E", "typoutput": function_named("enum_out")}


def _range_types(ctx: VirtualContext, found: RangeType) -> Iterator[Record]:
    """The range type, its multirange type, and the array types of both."""
    base = _base_type_row(found.subtype)
    for oid, built_in in ((found.id, oids.INT4RANGE), (found.id + 2, multirange_of(oids.INT4RANGE))):
        name = found.name if oid == found.id else found.multirange
        common: Record = {
            **_base_type_row(built_in),
            **_ownership(ctx, found),
            "typalign": "d" if base["typalign"] == "d" else "i",
        }
        yield {**common, "oid": oid, "typname": name, "typarray": oid + 1}
        yield {**common, **_array_over(ctx, found, oid, name)}


def _array_over(ctx: VirtualContext, element: UserType, oid: int = 0, name: str = "") -> Record:
    """The pg_type row of a user-defined type's array type. For a range, `oid` and `name` can select its multirange."""
    oid = oid or element.id
    return _array_type(oid + 1, ctx.snapshot.user_types.array_name(element.schema_id, name or element.name), oid)


def _array_type(oid: int, name: str, element: int) -> Record:
    return {
        **_io_functions("array"),
        "oid": oid,
        "typname": name,
        "typlen": -1,
        "typbyval": False,
        "typtype": "b",
        "typcategory": "A",
        "typsubscript": function_named("array_subscript_handler"),
        "typelem": element,
        "typarray": 0,
        "typmodin": 0,
        "typmodout": 0,
        "typanalyze": function_named("array_typanalyze"),
        "typstorage": "x",
    }


@cached_rows_of_each("pg_enum", Divided.BY_TYPE)
def pg_enum(ctx: VirtualContext, enum: UserType) -> Iterator[Record]:
    """An enum's labels in order. If their sort values collide as float4, they are numbered consecutively instead."""
    if isinstance(enum, Enum):
        orders = [single(label.order) for label in enum.labels]
        if len(set(orders)) < len(orders):
            orders = [float(number) for number in range(1, len(orders) + 1)]
        for label, order in zip(enum.labels, orders, strict=True):
            yield {
                "oid": label.id,
                "enumtypid": enum.id,
                "enumsortorder": order,
                "enumlabel": label.name,
            }


@cached_rows_of("pg_type")
def pg_type(ctx: VirtualContext) -> Iterator[Record]:
    """The types of PostgreSQL and of extensions, and the row types of the system catalogs."""
    yield from _system_types()
    for table in all_tables(ctx.snapshot.database.postgresql_version).values():
        yield from _row_and_array(table)
    for extension in ctx.snapshot.extensions:
        for row in _extension_types(extension.name):
            yield {**row, "typnamespace": extension.schema_id, "typowner": extension.owner}


@cached_rows_of("pg_type", by_relation=True)
def row_types(ctx: VirtualContext) -> Iterator[Record]:
    """The row types of tables and views, each with its array type."""
    for relation in ctx.snapshot.relations():
        if isinstance(relation, (Table, View)) and relation.type_oid:
            yield from _row_and_array(relation)


@cached_rows_of("pg_type")
def information_domains(ctx: VirtualContext) -> Iterator[Record]:
    """The domains of information_schema, each with its array type."""
    for domain in INFORMATION_DOMAINS:
        yield from _domain_type(ctx, domain)


@cached_rows_of_each("pg_type", Divided.BY_TYPE)
def user_types(ctx: VirtualContext, found: UserType) -> Iterator[Record]:
    """A user-defined type, with its array type."""
    if isinstance(found, Enum):
        yield from _enum_type(ctx, found)
    elif isinstance(found, Domain):
        yield from _domain_type(ctx, found)
    elif isinstance(found, CompositeType):
        row, array = _row_and_array(found)
        yield {**row, "typacl": list_text(ctx.snapshot, found.acl)}
        yield {**array, "typname": _array_over(ctx, found)["typname"]}
    else:
        yield from _range_types(ctx, found)


@rows_of("pg_range")
def pg_range(ctx: VirtualContext) -> Iterator[Record]:
    """The built-in and the user-defined range types."""
    for range_oid, subtype, multirange, collation, operator_class in _RANGES:
        name = type_by_oid(range_oid).name
        yield {
            "rngtypid": range_oid,
            "rngsubtype": subtype,
            "rngmultitypid": multirange,
            "rngcollation": collation,
            "rngsubopc": operator_class,
            "rngcanonical": function_named(f"{name}_canonical"),
            "rngsubdiff": function_named(f"{name}_subdiff"),
        }
    for found in ctx.snapshot.user_types.ranges():
        yield {
            "rngtypid": found.id,
            "rngsubtype": found.subtype,
            "rngmultitypid": multirange_of(found.id),
            "rngcollation": collation_oid(
                "C" if ctx.snapshot.database.text_order and collatable(found.subtype) else "", found.subtype
            ),
            "rngsubopc": found.operator_class,
            "rngcanonical": 0,
            "rngsubdiff": found.difference,
        }


def listed_collations(ctx: VirtualContext) -> Iterator[Collation]:
    """All collations, except the built-in ones that the database's PostgreSQL version lacks."""
    version = ctx.snapshot.database.postgresql_version
    return (found for found in objects(ctx.snapshot, Collation) if NEWER.get(found.id, 0) <= version)


@cached_rows_of("pg_collation")
def pg_collation(ctx: VirtualContext) -> Iterator[Record]:
    """Collations."""
    for found in listed_collations(ctx):
        is_icu, is_libc = found.provider == "i", found.provider == "c"
        yield {
            "oid": found.id,
            "collname": found.name,
            "collnamespace": found.schema_id,
            "collowner": found.owner,
            "collprovider": found.provider,
            "collisdeterministic": found.deterministic,
            "collencoding": found.encoding,
            "collcollate": found.locale if is_libc else None,
            "collctype": found.ctype,
            "colliculocale": found.locale if is_icu else None,
            "colllocale": None if is_libc else found.locale,
            "collversion": found.library,
        }
