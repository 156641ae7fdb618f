"""Loads PostgreSQL 15's built-in catalog rows from data files."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final

from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.types import oids
from shardforge.sql.virtual.base import Record, lines_of, rows_of

_TEXTS: Final = frozenset({oids.NAME, oids.CHAR, oids.VARCHAR})


def _reader(type_oid: int) -> Callable[[str], Any]:
    if type_oid in _TEXTS:
        return str
    return "t".__eq__ if type_oid == oids.BOOL else int


def rows_in_file(schema: str, name: str, ctx: VirtualContext) -> Iterator[Record]:
    """The rows of the data file named after a table. The file writes NULL as COPY does."""
    readers = [(column.name, _reader(column.type_oid)) for column in ctx.snapshot.virtual[schema, name].columns]
    for line in lines_of(name):
        yield {column: read(text) for (column, read), text in zip(readers, line, strict=True) if text != r"\N"}


rows_of("pg_conversion")(partial(rows_in_file, "pg_catalog", "pg_conversion"))
