"""The operators `*=`, `*<` and so on, which compare rows by the binary representation of their fields.

Under these operators 1.0 differs from 1.00, NULL equals NULL, and a type does not need its own equality operator. As in
PostgreSQL, the order is arbitrary, but it is the same on every node.

Source: PostgreSQL 15, section 9.24.6.
"""

from __future__ import annotations

import operator
import struct
from collections.abc import Callable, Sequence
from typing import Any

from shardforge.scheduler.yielding import each
from shardforge.sql.functions.comparison import check_field_types, three_way
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.base import STORED_TEXT
from shardforge.sql.types.record import field_types
from shardforge.sql.types.registry import send_function, type_by_oid
from shardforge.sql.types.values import Array, Record


def _order(oid: int, a: Any, b: Any) -> int:
    """-1, 0 or 1 for two values of one type. NULL comes last."""
    if a is None or b is None:
        return three_way(a is None, b is None)
    if isinstance(a, Record):
        return record_image_order(a, b)
    if isinstance(a, Array):
        element = type_by_oid(oid).element
        orders = (_order(element, one, other) for one, other in zip(each(a.elements), b.elements, strict=True))
        return three_way((a.dims, a.lower), (b.dims, b.lower)) or next(filter(None, orders), 0)
    return three_way(_image(oid, a), _image(oid, b))


def _image(oid: int, value: Any) -> Any:
    if isinstance(value, int):  # PostgreSQL compares the bits of a number
        return value % 2**64
    if isinstance(value, float):
        return struct.pack(">d", value)
    return value if isinstance(value, str | bytes) else send_function(oid, STORED_TEXT)(value)


@implements("btrecordimagecmp")
def record_image_order(a: Sequence[Any], b: Sequence[Any]) -> int:
    """Return -1, 0 or 1 for the first field that differs. Raises: 42804 if an earlier field's types differ."""
    left, right = field_types(a), field_types(b)
    for oid, other, one, two in zip(left, right, a, b, strict=False):
        if oid != other:
            break
        if order := _order(oid, one, two):
            return order
    check_field_types(left, right)
    return 0


def _operator(compare: Callable[[int, int], bool]) -> Callable[[Any, Any], bool]:
    return lambda a, b: compare(record_image_order(a, b), 0)


for _suffix in ("eq", "ne", "lt", "le", "gt", "ge"):
    implements(f"record_image_{_suffix}")(_operator(getattr(operator, _suffix)))
