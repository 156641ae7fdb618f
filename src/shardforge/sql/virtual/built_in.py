"""Catalog tables that hold what PostgreSQL 15 itself brings, and nothing else: their rows are data files."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final

from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.types import oids
from shardforge.sql.virtual.base import Make, Record, lines_of, rows_of

TABLES: Final = ("pg_amop", "pg_amproc", "pg_conversion")
_TEXTS: Final = frozenset({oids.NAME, oids.CHAR})


def _reader(type_oid: int) -> Callable[[str], Any]:
    if type_oid in _TEXTS:
        return str
    return "t".__eq__ if type_oid == oids.BOOL else int


def _rows(name: str) -> Make:
    def rows(ctx: VirtualContext) -> Iterator[Record]:
        columns = ctx.snapshot.virtual["pg_catalog", name].columns
        readers = [(column.name, _reader(column.type_oid)) for column in columns]
        for line in lines_of(name):
            yield {column: read(text) for (column, read), text in zip(readers, line, strict=True)}

    return rows


for _name in TABLES:
    rows_of(_name)(_rows(_name))
