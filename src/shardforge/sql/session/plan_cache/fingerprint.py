"""The number under which a plan travels: a digest of its bound tree, which is the same in every process.

One text need not give the same tree twice. A literal such as 'now' is read when it is bound, a temporary table may hide
another, and a plan cache may have lifted other literals. All of that shows in the tree. And since the number says what
the plan means, it cannot come to mean another one when a process starts again.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import fields, is_dataclass
from hashlib import blake2b
from typing import Any, Final, NamedTuple

from shardforge.sql.bind import tree
from shardforge.sql.catalog.descriptors import Table

PARTS_MAX: Final = 4000
"""A larger tree would hold up the others, because nothing here yields."""
_DIGEST_BYTES: Final = 16


class Fingerprint(NamedTuple):
    """A tree's digest, and the types of the parameters that it uses, by their indexes."""

    digest: bytes
    parameters: dict[int, int]


def fingerprint_of(bound: object) -> Fingerprint | None:
    """None: the tree is large, or has a part that only this process can name."""
    words: list[str] = []
    parameters: dict[int, int] = {}
    parts: list[Any] = [bound]
    for part in parts:
        if isinstance(part, tree.Param):  # what the planner has `expected` of it does not change its meaning
            if parameters.setdefault(part.index, part.type) != part.type:
                return None
            words.append(f"${part.index} {part.type} {part.typmod}")
        elif isinstance(part, Table):  # the catalogs are compared at each call
            words.append(f"table {part.id}")
        elif (inner := _parts_of(part)) is not None:
            if len(parts) + len(inner) > PARTS_MAX:
                return None
            words.append(f"{type(part).__name__} {len(inner)}")
            parts.extend(inner)
        elif repr(part) == object.__repr__(part):  # it shows only an address
            return None
        else:
            words.append(ascii(part))
    return Fingerprint(blake2b("\n".join(words).encode(), digest_size=_DIGEST_BYTES).digest(), parameters)


def _parts_of(part: Any) -> Collection[Any] | None:
    if isinstance(part, (tuple, list)):
        return part
    if isinstance(part, (set, frozenset)):
        return sorted(part, key=repr)
    if isinstance(part, Mapping):
        return part.items()
    return [getattr(part, field.name) for field in fields(part) if field.compare] if is_dataclass(part) else None
