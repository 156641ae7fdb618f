"""Implements CREATE TYPE ... AS RANGE.

Source: PostgreSQL 15, src/backend/commands/typecmds.c (DefineRange, makeMultirangeTypeName).
"""

from __future__ import annotations

from typing import Any, Final

from shardforge.encoding.storedtypes import range_type_oid
from shardforge.errors import QueryError, unsupported
from shardforge.sql import pgdata
from shardforge.sql.catalog.collations import column_order, order_of
from shardforge.sql.catalog.descriptors import RangeType
from shardforge.sql.catalog.object_names import reject_user_class
from shardforge.sql.catalog.operator_classes import class_named, default_class
from shardforge.sql.catalog.routines import row_of
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.names import checked_name, lookup_name, split_name, strings
from shardforge.sql.ddl.routines.functions import candidates
from shardforge.sql.ddl.tables.definition import check_collation
from shardforge.sql.ddl.types import type_name
from shardforge.sql.ddl.usertypes.common import creation_place, is_taken
from shardforge.sql.stored.chosen_names import NAME_MAX
from shardforge.sql.types import oids
from shardforge.sql.types.registry import format_type
from shardforge.versions import ClusterVersion, too_early

_ATTRIBUTES: Final = frozenset(
    ("subtype", "subtype_opclass", "collation", "canonical", "subtype_diff", "multirange_type_name")
)


async def create_range(ddl: Ddl, node: Node) -> str:
    """CREATE TYPE ... AS RANGE."""
    schema, name = await creation_place(ddl, strings(node["typeName"]))
    name = checked_name(name)
    given = _parse_attributes(node)
    if "subtype" not in given:
        raise QueryError('type attribute "subtype" is required', "42601")
    if "canonical" in given:
        raise unsupported("a range type with a canonical function")
    written = type_name(ddl, given["subtype"])
    subtype_name = format_type(written.oid, None)
    if written.domain:
        raise unsupported("a range type over a domain")
    operator_class = default_class("btree", written.oid)
    if "subtype_opclass" in given:
        reject_user_class(ddl.catalog, "btree", _names(given["subtype_opclass"]), ddl.search_path)
        operator_class = class_named("btree", _names(given["subtype_opclass"])[-1], written.oid)
    if operator_class is None:
        raise QueryError(
            f'data type {subtype_name} has no default operator class for access method "btree"',
            "42704",
            hint="You must specify an operator class for the range type or define a default operator class for the"
            " subtype.",
        )
    collation = ""
    if "collation" in given:
        collation = check_collation(ddl, {"collname": given["collation"]["names"]}, written.oid)
    if order_of(collation) or column_order(collation, written.oid, ddl.catalog.database.text_order):
        raise unsupported("a language-specific collation in a range type", hint='Specify COLLATION = "C".')
    oid = range_type_oid(written.oid, await ddl.new_oid())
    if not oid:
        raise unsupported(f"a range type over type {subtype_name}")
    difference = _subtype_diff(ddl, _names(given["subtype_diff"]), written.oid) if "subtype_diff" in given else 0
    if "multirange_type_name" in given:
        schema_name, multirange = split_name(ddl, _names(given["multirange_type_name"]))
        if schema_name not in (None, schema.name):
            raise unsupported("a multirange type in a different schema from its range type")
    else:
        multirange = _multirange_name(name)
    if multirange == name or is_taken(ddl, schema, multirange):
        raise QueryError(
            f'type "{multirange}" already exists',
            "42710",
            hint=""
            if "multirange_type_name" in given
            else 'You can manually specify a multirange type name using the "multirange_type_name" attribute.',
            detail=""
            if "multirange_type_name" in given
            else f'Failed while creating a multirange type for type "{name}".',
        )
    await ddl.put(RangeType(oid, name, schema.id, written.oid, multirange, operator_class.oid, difference, ddl.owner))
    return "CREATE TYPE"


def _parse_attributes(node: Node) -> dict[str, Any]:
    """Parse the attributes into TypeName nodes by name. Raises: 42601."""
    found: dict[str, Any] = {}
    for item in node["params"]:
        option = item["DefElem"]
        name = option["defname"]
        if name not in _ATTRIBUTES:
            raise QueryError(f'type attribute "{name}" not recognized', "42601")
        if name in found:
            raise QueryError("conflicting or redundant options", "42601")
        match option.get("arg"):
            case None:
                raise QueryError(f"{name} requires a parameter", "42601")
            case {"TypeName": written}:
                found[name] = written
            case {"String": _} as quoted:
                found[name] = {"names": [quoted]}
            case _:
                raise QueryError(
                    f"argument of {name} must be a {'type name' if name == 'subtype' else 'name'}", "42601"
                )
    return found


def _names(node: Node) -> list[str]:
    return strings(node["names"])


def _subtype_diff(ddl: Ddl, names: list[str], subtype: int) -> int:
    """Resolve the subtype_diff function. It is recorded for dumps, and never called. Raises: 42883, 42P17, 42501."""
    schema, name = lookup_name(ddl, names)
    built_in = pgdata.procs_named(name) if schema in (None, "pg_catalog") else ()
    own = {routine.id: routine for routine in candidates(ddl, schema, name) if routine.kind == "f"}
    rows = [*built_in, *map(row_of, own.values())]
    row = next((one for one in rows if one.proargtypes == (subtype, subtype)), None)
    type_shown = format_type(subtype, None)
    function = f"{'.'.join(names)}({type_shown}, {type_shown})"
    if row is None:
        raise QueryError(f"function {function} does not exist", "42883")
    if row.prorettype != oids.FLOAT8:
        raise QueryError(f"range subtype diff function {function} must return type double precision", "42P17")
    if row.provolatile != "i":
        raise QueryError(f"range subtype diff function {function} must be immutable", "42P17")
    if row.oid in own:
        if ddl.store.coordinator.cluster_version < ClusterVersion.V0_7:  # older nodes would let DROP remove it
            raise too_early("a user-defined subtype_diff function", ClusterVersion.V0_7)
        if ddl.ctx.access is not None:
            ddl.ctx.access.require(own[row.oid], "X")
    return row.oid


def _multirange_name(name: str) -> str:
    before, found, after = name.partition("range")
    if found:
        return f"{before}multirange{after}".encode()[:NAME_MAX].decode(errors="ignore")
    return name.encode()[: NAME_MAX - len("_multirange")].decode(errors="ignore") + "_multirange"
