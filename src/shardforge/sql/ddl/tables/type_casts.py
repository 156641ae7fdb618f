"""Classifies what ALTER COLUMN TYPE does to a column's values, from the types alone and without reading a row.

Source: PostgreSQL 15, src/backend/commands/tablecmds.c (ATColumnChangeRequiresRewrite).
"""

from __future__ import annotations

import re
from itertools import pairwise
from typing import Final

from shardforge.encoding.storedtypes import kind_of
from shardforge.sql import pgdata
from shardforge.sql.bind.typenames import WrittenType
from shardforge.sql.catalog.descriptors import Column
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.types import column_type, type_name
from shardforge.sql.types import oids
from shardforge.sql.types.datetime.interval_text import DAY, FULL_PRECISION, HOUR, MINUTE, MONTH, SECOND, YEAR
from shardforge.sql.types.numeric import precision_and_scale

_INTEGERS: Final = frozenset({oids.INT2, oids.INT4, oids.INT8})
TEXTS: Final = frozenset({oids.TEXT, oids.VARCHAR})
_TIMES: Final = frozenset({oids.TIMESTAMP, oids.TIMESTAMPTZ, oids.TIME, oids.TIMETZ})
_MICROSECONDS: Final = 6
_INTERVAL_FIELDS: Final = (YEAR, MONTH, DAY, HOUR, MINUTE, SECOND)
_UTC: Final = re.compile(r"(?i)(etc/)?(utc|uct|gmt|zulu|universal|greenwich)([+-]?0)?|<[+-]00>[+-]00")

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
    return (old.oid == new.oid or {old.oid, new.oid} == TEXTS) and _admits_all(old, new)


def only_relabels(ddl: Ddl, old: WrittenType, new: WrittenType) -> bool:
    """Whether PostgreSQL applies a cast to a column without rewriting its table."""
    if (new.domain != old.domain and has_constraints(ddl, new.domain)) or not _admits_all(old, new):
        return False
    if {old.oid, new.oid} == {oids.TIMESTAMP, oids.TIMESTAMPTZ}:
        return _UTC.fullmatch(ddl.ctx.settings.get("timezone") or "") is not None
    cast = pgdata.casts().get((old.oid, new.oid))
    return old.oid == new.oid or (cast is not None and cast.castmethod == "b")


def keeps_stored_form(ddl: Ddl, old: WrittenType, new: WrittenType) -> bool:
    """Whether a cast accepts every value, and leaves its bytes in rows and keys unchanged.

    Some types that PostgreSQL stores alike are stored differently here, such as integer and oid, or text and citext.
    """
    return only_relabels(ddl, old, new) and (old.oid == new.oid or kind_of(old.oid) == kind_of(new.oid) != "")


def has_constraints(ddl: Ddl, oid: int) -> bool:
    """Whether an oid is that of a domain that rejects some values of its base type."""
    domain = ddl.catalog.domain_by_id(oid)
    return domain is not None and (bool(domain.checks) or domain.not_null or has_constraints(ddl, domain.parent))


def _admits_all(before: WrittenType, after: WrittenType) -> bool:
    """Whether the type modifier of `after` leaves every value of `before` unchanged."""
    oid, old, new = after.oid, before.typmod if before.oid == after.oid else -1, after.typmod
    if new in (-1, old) or (oid in _TIMES and new == _MICROSECONDS):
        return True
    if oid == oids.NUMERIC:  # the precision is in the upper half, and the scale in the lower one
        return 0 <= old <= new and old & 0xFFFF == new & 0xFFFF
    if oid == oids.INTERVAL:
        return _resolution(old) <= _resolution(new)
    return 0 <= old <= new and (oid in _TIMES or oid in (oids.VARCHAR, oids.VARBIT))


def _resolution(typmod: int) -> tuple[int, int]:
    """The rank of the smallest field that an interval's type modifier keeps, and the digits of its seconds."""
    fields, precision = typmod >> 16, typmod & FULL_PRECISION  # all bits are set if there is no modifier
    smallest = max(rank for rank, field in enumerate(_INTERVAL_FIELDS) if fields & field)
    return smallest, min(precision, _MICROSECONDS) if fields & SECOND else 0
