"""Computes the offsets that containers would have in PostgreSQL's binary jsonb format.

jsonpath's .keyvalue() derives object ids from them.

Source: PostgreSQL 15, src/backend/utils/adt/jsonb_util.c (convertJsonbValue), numeric.c (make_result).
"""

from __future__ import annotations

from decimal import Decimal

from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.types.json.trees import JsonTree
from shardforge.sql.types.numeric import EXACT


def place_of(target: JsonTree, root: JsonTree) -> int:
    """Return the byte offset of a container within `root`, or 0 for the root itself."""
    found: list[int] = []
    _end_offset(root, 0, target, found)
    return found[-1] if found else 0


def _end_offset(tree: JsonTree, at: int, target: JsonTree, target_offsets: list[int]) -> int:
    """Return the end offset of a value at offset `at`. Append offsets of `target` (by identity) to `target_offsets`."""
    if isinstance(tree, str):
        return at + _size(tree)
    if tree is None or isinstance(tree, bool):
        return at
    at += -at % 4
    if isinstance(tree, Decimal):
        return at + _numeric_size(tree)
    yield_point()
    if tree is target:
        target_offsets.append(at)
    if isinstance(tree, dict):
        at += 4 + 8 * len(tree) + sum(map(_size, tree))
    else:
        at += 4 + 4 * len(tree)
    for item in tree.values() if isinstance(tree, dict) else tree:
        at = _end_offset(item, at, target, target_offsets)
    return at


def _size(text: str) -> int:
    return len(text) if text.isascii() else len(sliced.encoded(text))


def _numeric_size(number: Decimal) -> int:
    """The size of a number: a header, and two bytes for every four digits on either side of the point."""
    if not number:
        return 6
    exponent = number.as_tuple().exponent
    assert isinstance(exponent, int), "jsonb has no NaN"
    weight, last = number.adjusted() // 4, int(number.normalize(EXACT).as_tuple().exponent) // 4
    short = -64 <= weight <= 63 and -exponent <= 63
    return (6 if short else 8) + 2 * (weight - last + 1)
