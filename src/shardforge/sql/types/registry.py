"""The registry of SQL types by oid and name, and of the codecs that parse, format, order and coerce values.

To add types, write a module in this package that defines `CODECS: tuple[Codec, ...]` (see `base.Codec`), and list its
name and oids in `_MODULES` below. The module is imported when one of its types is first used. Array and range types
need no entry: `array.array_codec` and `ranges.range_codec` derive their codecs from the element type or subtype.
Neither do the types of `pgdata.modules`.

The oid of a user-defined type encodes whether it is an enum, a range or a composite type (`storedtypes`). The registry
knows such a type only by a name made from its oid, such as `enum_<oid>`. That name is used in *stored text*, the SQL
text that the catalog stores. The type's real name, labels and fields come from a session's catalog
(`TypeSettings.catalog`).

`TIMESTAMPTZ` and `RECORD` are `SqlType` objects here, and integers in `oids`. A PostgreSQL type that has no codec can
be named, but reading, writing or storing a value of it raises 0A000.

Source: PostgreSQL 15, pg_type and src/backend/utils/adt/format_type.c.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache, lru_cache, partial
from importlib import import_module
from typing import Any, cast

from shardforge.encoding.storedtypes import (
    ENUM_OIDS,
    RECORD_OIDS,
    ROW_OIDS,
    StoredForm,
    declare,
    element_of,
    is_composite,
    range_of,
    subtype_of,
)
from shardforge.errors import QueryError, unsupported
from shardforge.sql import pgdata
from shardforge.sql.pgdata.modules import module_of_oids
from shardforge.sql.types import oids
from shardforge.sql.types.base import Codec, Coercion, Input, Output, SqlType, TypeSettings

_MODULES: dict[str, tuple[int, ...]] = {
    "boolean": (oids.BOOL,),
    "integers": (
        oids.INT2,
        oids.INT4,
        oids.INT8,
        oids.OID,
        oids.XID,
        oids.CID,
        oids.XID8,
        oids.REGPROC,
        oids.REGPROCEDURE,
        oids.REGOPER,
        oids.REGOPERATOR,
        oids.REGCLASS,
        oids.REGTYPE,
        oids.REGCONFIG,
        oids.REGDICTIONARY,
        oids.REGNAMESPACE,
        oids.REGROLE,
        oids.REGCOLLATION,
        oids.INT2VECTOR,
        oids.OIDVECTOR,
    ),
    "floats": (oids.FLOAT4, oids.FLOAT8),
    "numeric": (oids.NUMERIC,),
    "strings": (
        oids.TEXT,
        oids.VARCHAR,
        oids.BPCHAR,
        oids.NAME,
        oids.CHAR,
        oids.UNKNOWN,
        oids.CSTRING,
        oids.REFCURSOR,
        oids.PG_NODE_TREE,
        oids.ACLITEM,
    ),
    "binary": (oids.BYTEA, oids.UUID),
    "network": (oids.INET, oids.CIDR, oids.MACADDR, oids.MACADDR8),
    "geometry": (oids.POINT, oids.LSEG, oids.PATH, oids.BOX, oids.POLYGON, oids.LINE, oids.CIRCLE),
    "bits": (oids.BIT, oids.VARBIT),
    "money": (oids.MONEY,),
    "tid": (oids.TID,),
    "record": (oids.RECORD, oids.VOID),
    "datetime.codecs": (oids.DATE, oids.TIME, oids.TIMETZ, oids.TIMESTAMP, oids.TIMESTAMPTZ),
    "datetime.interval": (oids.INTERVAL,),
    "json.codecs": (oids.JSON, oids.JSONB, oids.JSONPATH),
    "xml": (oids.XML,),
    "textsearch": (oids.TSVECTOR, oids.TSQUERY),
    "contrib.citext": (oids.CITEXT,),
    "contrib.hstore": (oids.HSTORE,),
    "contrib.ltree": (oids.LTREE, oids.LQUERY, oids.LTXTQUERY),
    "contrib.query_int": (oids.QUERY_INT,),
    "positions": (oids.PG_LSN, oids.TXID_SNAPSHOT, oids.PG_SNAPSHOT),
    "contrib.cube": (oids.CUBE,),
    "contrib.vector": (oids.VECTOR, oids.HALFVEC),
}

_MODULE_BY_OID = {oid: f"shardforge.sql.types.{module}" for module, members in _MODULES.items() for oid in members}

_TYPES: dict[int, SqlType] = {
    row.oid: SqlType(
        row.oid,
        row.typname,
        row.display,
        row.typlen,
        row.typcategory,
        row.typispreferred,
        row.typelem,
        row.typarray,
        row.typtype,
    )
    for row in pgdata.types() + pgdata.extension_types()
}
_MODULE_BY_OID |= {oid: module for oid, module in module_of_oids().items() if oid in _TYPES and not _TYPES[oid].element}
_BUILTIN_BY_NAME = {t.name: t for t in _TYPES.values() if t.oid not in pgdata.EXTENSION_OIDS}
_EXTENSION_BY_NAME = {t.name: t for t in _TYPES.values() if t.oid in pgdata.EXTENSION_OIDS}

_WITHOUT_LENGTH = {oids.BPCHAR: "bpchar", oids.BIT: '"bit"'}
"""The names of these types without a length. Their usual names would imply length 1."""
STORED_ENUM = "pg_catalog.enum_"
"""Stored text spells an enum type as this prefix and its oid, so it survives renames."""
STORED_RANGE = "pg_catalog.range_"
"""The prefix of a range or multirange type in stored text."""
STORED_COMPOSITE = "pg_catalog.composite_"
"""The prefix of a composite type in stored text."""
UNNAMED = "???"
"""The placeholder name for a type whose real name is available only from a catalog."""
FIRST_ROW_TYPE = 10_000
"""The first oid of the row types of catalog tables, except for the few in `_FIXED_ROW_TYPES`."""
_FIXED_ROW_TYPES = (71, 75, 81, 83, 1248, 2842, 2843, 4066, 6101)

TIMESTAMPTZ = _TYPES[oids.TIMESTAMPTZ]
RECORD = _TYPES[oids.RECORD]


def all_types() -> tuple[SqlType, ...]:
    """Every type, by oid."""
    return tuple(_TYPES.values())


def find_type(oid: int) -> SqlType | None:
    """Return the type with this oid, or None. Row types of system tables, and types over them, are not found."""
    if oid < ROW_OIDS.start:
        return _TYPES.get(oid)
    if oid < ENUM_OIDS.start:
        return _composite_type(oid) if oid in RECORD_OIDS else None
    return _enum_type(oid) if oid in ENUM_OIDS else _range_type(oid)


@cache
def _enum_type(oid: int) -> SqlType:
    element = element_of(oid)
    if element:
        name = f"_enum_{element}"
        return SqlType(oid, name, _enum_type(element).display + "[]", -1, "A", False, element, 0, "b")
    return SqlType(oid, f"enum_{oid}", f"{STORED_ENUM}{oid}", 4, "E", False, 0, oid + 1, "e")


@cache
def _composite_type(oid: int) -> SqlType:
    element = element_of(oid)
    if element:
        display = f"{STORED_COMPOSITE}{element}[]"
        return SqlType(oid, f"_composite_{element}", display, -1, "A", False, element, 0, "b")
    return SqlType(oid, f"composite_{oid}", f"{STORED_COMPOSITE}{oid}", -1, "C", False, 0, oid + 1, "c")


def is_row_type(oid: int) -> bool:
    """Whether a type is a named row type: a composite type or a table's row type."""
    found = find_type(oid)
    return found is None or found.kind == "c"


@cache
def _range_type(oid: int) -> SqlType | None:
    element = element_of(oid)
    if element:
        element_type = _range_type(element)
        if element_type is None:
            return None
        return SqlType(oid, f"_range_{element}", element_type.display + "[]", -1, "A", False, element, 0, "b")
    if not subtype_of(range_of(oid) or oid):
        return None
    kind = "m" if range_of(oid) else "r"
    return SqlType(oid, f"range_{oid}", f"{STORED_RANGE}{oid}", -1, "R", False, 0, oid + 1, kind)


def stored_type(name: str) -> SqlType | None:
    """Resolve the stored name of a user-defined type: enum_, range_ or composite_, followed by its oid."""
    kind, _, digits = name.partition("_")
    if kind not in ("enum", "range", "composite") or not digits.isdecimal() or int(digits) < RECORD_OIDS.start:
        return None
    found = find_type(int(digits))
    return found if found is not None and found.name == name else None


def type_by_oid(oid: int) -> SqlType:
    """Return the type with this oid, or `record` for a table's row type. Raises: 42704 if there is none."""
    found = find_type(oid)
    if found is None:
        if oid >= FIRST_ROW_TYPE or oid in _FIXED_ROW_TYPES:
            return RECORD
        raise QueryError(f"type with OID {oid} does not exist", "42704")
    return found


def type_named(name: str) -> SqlType | None:
    """Return the built-in type with this internal name (int4, not integer)."""
    return _BUILTIN_BY_NAME.get(name)


def extension_type(name: str) -> SqlType | None:
    """Return the extension type with this name, whether or not the extension has been created."""
    return _EXTENSION_BY_NAME.get(name)


def array_of(element: SqlType) -> SqlType | None:
    """The array type over `element`."""
    return find_type(element.array)


def is_array(oid: int) -> bool:
    """Whether the type is a true array (not int2vector, not a fixed-length pair such as point)."""
    found = find_type(oid)
    return found is not None and found.element != 0 and type_by_oid(found.element).array == oid


@cache
def codec(oid: int) -> Codec:
    """The codec of a type; 0A000 for a type that is not supported."""
    sql_type = type_by_oid(oid)
    if is_array(oid):
        module = import_module("shardforge.sql.types.array")
        return cast("Codec", module.array_codec(sql_type, codec(sql_type.element)))
    if sql_type.kind == "e":
        return cast("Codec", import_module("shardforge.sql.types.enums").enum_codec(oid))
    if sql_type.kind in ("r", "m"):
        ranges = import_module("shardforge.sql.types.ranges")
        return cast("Codec", ranges.range_codec(oid) if sql_type.kind == "r" else ranges.multirange_codec(oid))
    if is_row_type(oid):
        return cast("Codec", import_module("shardforge.sql.types.record").composite_codec(oid))
    module_name = _MODULE_BY_OID.get(sql_type.oid)
    if module_name is None:
        raise unsupported(f"type {sql_type.display}")
    declared: tuple[Codec, ...] = import_module(module_name).CODECS
    return next(member for member in declared if member.oid == sql_type.oid)


def _stored_form(oid: int) -> StoredForm | None:
    return codec(oid).stored


for _type in _EXTENSION_BY_NAME.values():
    if _type.oid in _MODULE_BY_OID:
        declare(_type.oid, _type.array, partial(_stored_form, _type.oid))


def supported(oid: int) -> bool:
    """Whether values of the type can be read, written and stored."""
    found = find_type(oid)
    if found is None:
        return False
    is_derived = found.kind in ("e", "r", "m") or is_composite(oid)
    return oid in _MODULE_BY_OID or is_derived or (is_array(oid) and supported(found.element))


def input_function(oid: int, settings: TypeSettings, typmod: int = -1) -> Input:
    """Return the text parser, which raises 22P02, 22003, 22007 or 22008 with PostgreSQL's messages.

    `typmod` matters only where it changes how a text is interpreted: `3` is three years for `interval year`.
    """
    found = codec(oid)
    if typmod >= 0 and found.modified_input is not None:
        return found.modified_input(settings, typmod)
    return found.input(settings)


def output_function(oid: int, settings: TypeSettings) -> Output:
    """Return the function that formats a value as text."""
    return codec(oid).output(settings)


def receive_function(oid: int, settings: TypeSettings) -> Callable[[bytes], Any]:
    """Return the function that decodes a value from its binary form."""
    return codec(oid).receive(settings)


def send_function(oid: int, settings: TypeSettings) -> Callable[[Any], bytes]:
    """Return the function that encodes a value in its binary form."""
    return codec(oid).send(settings)


def sort_key(oid: int) -> Callable[[Any], Any] | None:
    """Return the function that maps a value to a hashable key in PostgreSQL's order, or None if none is needed."""
    return codec(oid).sort_key


@lru_cache(maxsize=4096)
def coercion(oid: int, typmod: int, explicit: bool) -> Coercion | None:
    """Return the length coercion for a modifier, or None if no coercion is needed."""
    if typmod < 0:
        return None
    make = codec(oid).coercion
    return None if make is None else make(typmod, explicit)


def apply_typmod(oid: int, typmod: int, value: Any, explicit: bool) -> Any:
    """Coerce `value` to a modifier. An explicit cast truncates where an assignment fails."""
    apply = coercion(oid, typmod, explicit)
    return value if apply is None or value is None else apply(value)


def typmod_in(oid: int, numbers: list[int]) -> int:
    """The typmod for the numbers in parentheses after a type's name."""
    make = codec(oid).typmod_in
    if make is None:
        raise QueryError(f'type modifier is not allowed for type "{type_by_oid(oid).name}"', "42601")
    return make(numbers)


def format_type(oid: int, typmod: int | None = -1) -> str:
    """The type's SQL name with its modifier, for instance numeric(10,2) or timestamp(3) without time zone."""
    if oid == 0:
        return "-"
    sql_type = find_type(oid)
    if sql_type is None:
        return UNNAMED
    if is_array(oid):
        return format_type(sql_type.element, typmod) + "[]"
    if typmod is None:
        return sql_type.display
    if oid in _WITHOUT_LENGTH and typmod < 0:
        return _WITHOUT_LENGTH[oid]
    if typmod < 0 or oid not in _MODULE_BY_OID:
        return sql_type.display
    type_codec = codec(oid)
    if type_codec.display is not None:
        return type_codec.display(typmod)
    return sql_type.display + (type_codec.typmod_out(typmod) if type_codec.typmod_out else "")
