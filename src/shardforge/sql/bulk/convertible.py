"""Lists the type conversions that a bulk worker can apply to a whole column at once, such as int4 to int8.

ALTER COLUMN TYPE consults this list. It is separate from `conversions`, which performs them, so that the node need not
import numpy.
"""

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
"""(old type, new type) pairs that widen to a numeric type, with the same results as PostgreSQL's cast."""
SPELLED: Final = frozenset((integer, text) for integer in _INTEGERS for text in (oids.NUMERIC, oids.TEXT, oids.VARCHAR))
"""Pairs that convert an integer to its decimal digits, which is also the stored form of a numeric."""


def is_convertible(old: Column, new: Column) -> bool:
    """Whether a whole column can be converted. Neither type may have a length modifier."""
    return (old.type_oid, new.type_oid) in WIDENED | SPELLED and old.typmod < 0 and new.typmod < 0 and not new.domain
