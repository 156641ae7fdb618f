"""Classifies what ALTER COLUMN TYPE does to a column's values, from the types alone and without reading a row.

Source: PostgreSQL 15, src/backend/commands/tablecmds.c (ATColumnChangeRequiresRewrite).
"""

from __future__ import annotations

from itertools import pairwise
from typing import Final

from shardforge.sql.bind.typenames import WrittenType
from shardforge.sql.catalog.descriptors import Column
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.types import column_type, type_name
from shardforge.sql.types import oids
from shardforge.sql.types.numeric import precision_and_scale

_INTEGERS: Final = frozenset({oids.INT2, oids.INT4, oids.INT8})
_TEXTS: Final = frozenset({oids.TEXT, oids.VARCHAR})
_TIMES: Final = frozenset({oids.TIMESTAMP, oids.TIMESTAMPTZ, oids.TIME, oids.TIMETZ})
_MICROSECONDS: Final = 6

type Cast = tuple[WrittenType, WrittenType]
"""The types before and after a cast."""


def casts_of(ddl: Ddl, column: Column, node: Node) -> list[Cast] | None:
    """The casts that lead to the type of the ColumnDef `node`. None if USING does more than cast the column."""
    types, using = [column_type(ddl, node["typeName"], column.name)], node.get("raw_default")
    while using is not None and "TypeCast" in using:
        types.insert(0, type_name(ddl, using["TypeCast"]["typeName"]))
        using = using["TypeCast"]["arg"]
    if using is not None and using.get("ColumnRef", {}).get("fields", [{}])[-1] != {"String": {"sval": column.name}}:
        return None
    return list(pairwise([WrittenType(column.type_oid, column.typmod, column.domain), *types]))


def gives_equal_value(old: WrittenType, new: WrittenType) -> bool:
    """Whether a cast either fails or returns a value that equals its input."""
    if new.oid == oids.NUMERIC and new.typmod >= 0:
        scale = precision_and_scale(new.typmod)[1]
        if old.oid == oids.NUMERIC:
            return old.typmod >= 0 and precision_and_scale(old.typmod)[1] <= scale
        return old.oid in _INTEGERS and scale >= 0
    if old.oid in _INTEGERS:
        return new.oid in _INTEGERS or new.oid == oids.NUMERIC
    return (old.oid == new.oid or {old.oid, new.oid} == _TEXTS) and admits_all(old, new)


def admits_all(before: WrittenType, after: WrittenType) -> bool:
    """Whether the type modifier of `after` leaves every value of `before` unchanged."""
    oid, old, new = after.oid, before.typmod if before.oid == after.oid else -1, after.typmod
    if new in (-1, old) or (oid in _TIMES and new == _MICROSECONDS):
        return True
    if oid == oids.NUMERIC:  # the precision is in the upper half, and the scale in the lower one
        return 0 <= old <= new and old & 0xFFFF == new & 0xFFFF
    if oid == oids.INTERVAL:  # the fields are in the upper half, and the precision in the lower one
        return 0 <= old <= new and old >> 16 == new >> 16
    return 0 <= old <= new and (oid in _TIMES or oid in (oids.VARCHAR, oids.VARBIT))
