"""Holds the tenant of the current thread or task, for libraries whose checkouts take no argument."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

type Key = tuple[str | None, ...]
"""The text of each column of a shard key, or None for NULL."""

CHARACTERS_MAX: Final = 256
"""A tenant with a longer value is not routed, which bounds the memory of the map."""

_current: Final[ContextVar[Key | None]] = ContextVar("tenant", default=None)


@contextmanager
def use_tenant(tenant: object) -> Iterator[None]:
    """Make the checkouts of this thread or task prefer the tenant's leader. It does not restrict the visible rows.

    `tenant` is a value of the shard key, a tuple if the key has several columns, or None for no preference. The server
    parses `str(value)` as the column's type. A connection that is already checked out stays where it is.
    """
    former = _current.get()
    _current.set(key_of(tenant))
    try:
        yield
    finally:
        _current.set(former)  # a token would fail in a framework that runs the two halves in different contexts


def current_key() -> Key | None:
    """Return the tenant that `use_tenant` has set."""
    return _current.get()


def key_of(tenant: object) -> Key | None:
    """Return a tenant's texts, or None if it cannot be routed."""
    if tenant is None:
        return None
    key = tuple(map(_text, tenant if isinstance(tenant, tuple) else (tenant,)))
    joined = "".join(filter(None, key))
    return key if key and len(joined) <= CHARACTERS_MAX and "\0" not in joined else None


def _text(value: object) -> str | None:
    if isinstance(value, bytes | bytearray | memoryview):
        return "\\x" + value.hex()
    return None if value is None else str(value)
