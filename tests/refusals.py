"""Expects an error by its SQLSTATE, be it the node's own or a driver's."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from shardforge.errors import DatabaseError


@contextmanager
def fails_with(sqlstate: str, kind: type[Exception] = DatabaseError, match: str | None = None) -> Iterator[None]:
    with pytest.raises(kind, match=match) as raised:
        yield
    assert raised.value.sqlstate == sqlstate, f"{raised.value.sqlstate} for {sqlstate}: {raised.value}"
