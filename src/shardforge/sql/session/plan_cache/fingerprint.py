"""Computes the digest of a plan's bound tree, which identifies the plan in routed requests between processes.

The statement's text is not enough, because one text can produce different trees: a literal such as 'now' is evaluated
at bind time, a temporary table can shadow another table, and each plan cache may have parameterized different literals.
The tree reflects all of that. Because the digest is derived from the plan's meaning, it also cannot refer to a
different plan after a process restarts.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import fields, is_dataclass
from hashlib import blake2b
from typing import Any, Final, NamedTuple

from shardforge.sql.bind import tree
from shardforge.sql.catalog.descriptors import Table

PARTS_MAX: Final = 4000
"""Maximum tree size. This code does not yield, so a larger tree would block the event loop."""
_DIGEST_BYTES: Final = 16


class Fingerprint(NamedTuple):
    """A tree's digest, and the types of the parameters that it uses, by index."""

    digest: bytes
    parameters: dict[int, int]


def fingerprint_of(bound: object) -> Fingerprint | None:
    """Return a tree's fingerprint, or None if it is too large or has a part that only this process can identify."""
    words: list[str] = []
    parameters: dict[int, int] = {}
    parts: list[Any] = [bound]
    for part in parts:
        if isinstance(part, tree.Param):  # the value that the planner `expected` does not affect the meaning
            if parameters.setdefault(part.index, part.type) != part.type:
                return None
            words.append(f"${part.index} {part.type} {part.typmod}")
        elif isinstance(part, Table):  # the id suffices: every call checks that the definitions match
            words.append(f"table {part.id}")
        elif (inner := _parts_of(part)) is not None:
            if len(parts) + len(inner) > PARTS_MAX:
                return None
            words.append(f"{type(part).__name__} {len(inner)}")
            parts.extend(inner)
        elif repr(part) == object.__repr__(part):  # its repr is only a memory address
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
