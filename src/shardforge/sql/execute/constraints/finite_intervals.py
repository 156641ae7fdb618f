"""Keeps computed infinite intervals out of rows while nodes of 0.3 may read them. The codec refuses those of input."""

from __future__ import annotations

from typing import Any

from shardforge.encoding.storedtypes import element_of, is_composite, range_of, subtype_of
from shardforge.scheduler.chunks import Chunks
from shardforge.scheduler.yielding import each
from shardforge.sql.types import oids
from shardforge.sql.types.datetime.interval import too_early_for_infinity
from shardforge.sql.types.values import Array, Interval


def may_hold_intervals(oid: int) -> bool:
    """Whether a value of the type may be an interval, or have one inside."""
    inner = element_of(oid) or range_of(oid) or subtype_of(oid)
    return may_hold_intervals(inner) if inner else oid == oids.INTERVAL or is_composite(oid)


def require_finite(value: Any) -> None:
    """Raises: 55000 for an infinite interval at any depth of a row or value."""
    if isinstance(value, Interval):
        if value.infinity:
            raise too_early_for_infinity()
    elif isinstance(value, Array):
        require_finite(value.elements)
    elif isinstance(value, tuple | list | Chunks):
        for part in each(value):
            require_finite(part)
