"""Selects the implementation of an index column's operator class.

A class that `operator_class` has registered is found by its name. All other classes of PostgreSQL are implemented by
the column's type alone, so a btree on `inet` serves the same operators as a GiST index.
"""

from __future__ import annotations

from functools import cache, lru_cache
from importlib import import_module
from typing import Final

from shardforge.encoding.keys import can_be_key
from shardforge.encoding.storedtypes import RECORD_OIDS, range_of, subtype_of
from shardforge.sql.opclasses.base import FACTORIES, SCALARS, IndexedType, OperatorClass
from shardforge.sql.opclasses.networks import Networks
from shardforge.sql.opclasses.ranges import Ranges
from shardforge.sql.opclasses.shapes import EXTENTS, Shapes
from shardforge.sql.opclasses.tids import Tids
from shardforge.sql.pgdata.modules import extension_modules
from shardforge.sql.types import oids

_MODULES: Final = (
    "shardforge.sql.opclasses.terms",
    "shardforge.sql.opclasses.vectors",
    "shardforge.sql.functions.contrib.trigram_class",
)
"""The modules that register classes by name. They are imported when an index first needs such a class."""


@cache
def _load() -> None:
    for module in (*_MODULES, *extension_modules()):
        import_module(module)


@lru_cache(maxsize=1024)
def named_class(column: IndexedType) -> OperatorClass | None:
    """The class that is registered under the column's class name, if any."""
    _load()
    factory = FACTORIES.get(column.class_name)
    return None if factory is None else factory(column)


def has_key_form(type_oid: int, method: str = "gist") -> bool:
    """Whether the type has keys that suit an access method. For a row type, that shows only when a value is indexed."""
    return can_be_key(type_oid) or type_oid in RECORD_OIDS or (type_oid in EXTENTS and method != "btree")


def can_be_grouped(type_oid: int) -> bool:
    """Whether the type is a network, a range or a multirange, whose classes have a grouped form of their keys."""
    return type_oid in (oids.INET, oids.CIDR) or bool(subtype_of(type_oid) or range_of(type_oid))


@lru_cache(maxsize=1024)
def class_of_type(type_oid: int, *, grouped: bool) -> OperatorClass:
    """The class of a column in a sorted index, unless it has a named one."""
    if type_oid in (oids.INET, oids.CIDR):
        return Networks(type_oid, grouped=grouped)
    if subtype_of(type_oid) or (grouped and range_of(type_oid)):
        return Ranges(type_oid, grouped=grouped)
    if type_oid == oids.TID:
        return Tids()
    return Shapes(type_oid) if type_oid in EXTENTS else SCALARS
