"""Which types whole columns are converted between; `conversions` says how, and loads numpy for it."""

from __future__ import annotations

from typing import Final

from shardforge.sql.catalog.descriptors import Column
from shardforge.sql.types import oids

_INTEGERS: Final = (oids.INT2, oids.INT4, oids.INT8)

WIDENED: Final = frozenset(
    (
        (oids.INT2, oids.INT4),
        (oids.INT2, oids.INT8),
        (oids.INT4, oids.INT8),
        (oids.FLOAT4, oids.FLOAT8),
        *((integer, oids.FLOAT8) for integer in _INTEGERS),
    )
)
"""(old type, new type): to a number that holds each value of the other type as PostgreSQL converts it."""
SPELLED: Final = frozenset((integer, text) for integer in _INTEGERS for text in (oids.NUMERIC, oids.TEXT, oids.VARCHAR))
"""To the number's digits, which is also how a numeric is stored."""


def is_convertible(old: Column, new: Column) -> bool:
    """Whether whole columns can be converted, from one type to another without a length."""
    return (old.type_oid, new.type_oid) in WIDENED | SPELLED and old.typmod < 0 and new.typmod < 0 and not new.domain
