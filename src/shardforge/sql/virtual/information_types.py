"""The name, schema, length, precision and collation of a type, as the views of information_schema show them.

Source: PostgreSQL 15, src/backend/catalog/information_schema.sql (_pg_char_max_length and similar functions).
"""

from __future__ import annotations

from typing import Final

from shardforge.sql.catalog.collations import own_oid
from shardforge.sql.catalog.descriptors import Column, Domain
from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.catalog.usertypes import named_types
from shardforge.sql.types import oids
from shardforge.sql.types.numeric import precision_and_scale
from shardforge.sql.types.registry import find_type, format_type
from shardforge.sql.virtual.base import Record
from shardforge.sql.virtual.information_objects import named
from shardforge.sql.virtual.listings import schema_name

_INTEGERS: Final = {oids.INT2: 16, oids.INT4: 32, oids.INT8: 64}
_FLOATS: Final = {oids.FLOAT4: 24, oids.FLOAT8: 53}
_TIMES: Final = frozenset({oids.TIME, oids.TIMESTAMP, oids.TIMESTAMPTZ, oids.TIMETZ})


def type_names(ctx: VirtualContext, oid: int, prefix: str = "udt") -> Record:
    """`data_type`, and the catalog, schema and name of a type in the columns that begin with `prefix`."""
    schema, name, is_array = _qualified_type(ctx, oid)
    plain = format_type(oid, None) if schema == "pg_catalog" else "USER-DEFINED"
    return {"data_type": "ARRAY" if is_array else plain, **named(ctx, prefix, schema, name)}


def _qualified_type(ctx: VirtualContext, oid: int) -> tuple[str, str, bool]:
    """(schema, name, whether it is an array) of any type."""
    snapshot = ctx.snapshot
    own = snapshot.type_by_id(oid)
    if own is not None:
        is_array = bool(oid % 2)
        name = next(name for name, known in named_types(own) if known == oid - is_array)
        name = snapshot.user_types.array_name(own.schema_id, name) if is_array else name
        return schema_name(ctx, own.schema_id), name, is_array
    relation = snapshot.parts.row_types.get(oid)
    if relation is not None:
        is_array = oid != relation.type_oid
        return schema_name(ctx, relation.schema_id), "_" * is_array + relation.name, is_array
    extension = snapshot.extensions.owner_of(oid)
    schema = "pg_catalog" if extension is None else schema_name(ctx, extension.schema_id)
    found = find_type(oid)
    return (schema, "", False) if found is None else (schema, found.name, bool(found.element) and found.length == -1)


def element_type(ctx: VirtualContext, oid: int) -> int:
    """The element type of an array type, or 0 for any other type."""
    if ctx.snapshot.type_by_id(oid) is not None:
        return oid - 1 if oid % 2 else 0
    relation = ctx.snapshot.parts.row_types.get(oid)
    if relation is not None:
        return 0 if oid == relation.type_oid else relation.type_oid
    found = find_type(oid)
    return found.element if found is not None and found.length == -1 else 0


def type_facts(ctx: VirtualContext, oid: int, typmod: int) -> Record:
    """The names of a type, with its length or precision."""
    return type_names(ctx, oid) | _sizes(oid, typmod)


def facts_below(ctx: VirtualContext, domain: Domain) -> Record:
    """The `type_facts` of a domain's base type."""
    return type_facts(ctx, domain.parent or domain.type_oid, domain.typmod)


def _sizes(oid: int, typmod: int) -> Record:
    if oid in (oids.BPCHAR, oids.VARCHAR) and typmod >= 0:
        return {"character_maximum_length": typmod - 4, "character_octet_length": (typmod - 4) * 4}
    if oid in (oids.BPCHAR, oids.VARCHAR, oids.TEXT):
        return {"character_octet_length": 2**30}
    if oid in (oids.BIT, oids.VARBIT) and typmod >= 0:
        return {"character_maximum_length": typmod}
    if oid in _INTEGERS:
        return {"numeric_precision": _INTEGERS[oid], "numeric_precision_radix": 2, "numeric_scale": 0}
    if oid in _FLOATS:
        return {"numeric_precision": _FLOATS[oid], "numeric_precision_radix": 2}
    if oid == oids.NUMERIC:
        if typmod < 0:
            return {"numeric_precision_radix": 10}
        precision, scale = precision_and_scale(typmod)
        return {"numeric_precision": precision, "numeric_precision_radix": 10, "numeric_scale": scale}
    if oid == oids.DATE:
        return {"datetime_precision": 0}
    if oid in _TIMES:
        return {"datetime_precision": typmod if typmod >= 0 else 6}
    if oid == oids.INTERVAL:
        digits, fields = typmod & 0xFFFF, format_type(oid, typmod).partition(" ")[2]
        return {"datetime_precision": 6 if digits == 0xFFFF else digits, "interval_type": fields.upper() or None}
    return {}


def collation_of(ctx: VirtualContext, column: Column) -> str:
    """The collation of a column: its own, or else that of its type."""
    domain = ctx.snapshot.domain_by_id(column.domain) if column.domain else None
    return column.collation or (domain.collation if domain else "") or ("C" if column.type_oid == oids.NAME else "")


def collation_facts(ctx: VirtualContext, kept: str) -> Record:
    """The columns that name a collation. Empty for the default collation."""
    if kept in ("", "default"):
        return {}
    found = ctx.snapshot.objects.get(own_oid(kept))
    schema = "pg_catalog" if found is None else schema_name(ctx, found.schema_id)
    return named(ctx, "collation", schema, kept if found is None else found.name)
