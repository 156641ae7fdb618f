"""The tree type of jsonb values, with member iteration and ordering. PURE.

Source: PostgreSQL 15, src/backend/utils/adt/jsonb_util.c (compareJsonbContainers).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from decimal import Decimal
from itertools import chain
from typing import Any

from shardforge.scheduler.chunks import frozen
from shardforge.scheduler.yielding import ROWS, each
from shardforge.sql.types.json.long_trees import is_long

type JsonTree = dict[str, JsonTree] | list[JsonTree] | str | Decimal | bool | None

_NULL, _STRING, _NUMBER, _BOOLEAN, _ARRAY, _OBJECT = range(6)


def members_of(tree: dict[str, JsonTree]) -> Iterable[tuple[str, JsonTree]]:
    """`tree.items()`, with periodic yield points."""
    return tree.items() if len(tree) <= ROWS or is_long(tree) else each(list(tree.items()))


def _key_parts(tree: JsonTree) -> Iterator[Any]:
    """Yield a flat key in jsonb order: Object > Array > Boolean > Number > String > Null, size before contents."""
    levels: list[Iterator[Any]] = [iter((tree,))]
    while levels:
        for value in levels[-1]:
            if isinstance(value, str):
                yield _STRING
                yield value
            elif isinstance(value, dict):
                yield _OBJECT
                yield len(value)
                levels.append(chain.from_iterable(value.items()))
                break
            elif isinstance(value, list):
                yield _ARRAY
                yield len(value)
                levels.append(iter(value))
                break
            else:
                yield _NULL if value is None else _BOOLEAN if isinstance(value, bool) else _NUMBER
                yield value
        else:
            levels.pop()


def order_key(tree: JsonTree) -> Sequence[Any]:
    """A hashable key in jsonb's order."""
    if isinstance(tree, list) and not tree:
        return (-1,)  # a historical PostgreSQL quirk: the empty array sorts below null
    return frozen(_key_parts(tree))
