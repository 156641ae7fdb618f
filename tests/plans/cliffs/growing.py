"""Turns the small tables of a recorded application into the statements that make large ones.

A table keeps its rows, and gets copies of them with other keys, as if more customers used the application. A key
changes alike in all tables, so the copies refer to each other, and a recorded value still finds the same rows.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

import psycopg

from tests.plans.cliffs.cases import Data
from tests.plans.columns import quoted

ROWS = 1000
"""A large table has at least this many, unless it is empty or has a unique key that cannot be changed."""
_STEP = 1_000_000
_KEY_LENGTH = 10
_STATES_MAX = 8
_WIDTH_MAX = 100
"""Copies get a short value in place of a wider one that is no key, because loading it is slow."""
_ENUMS = """SELECT format('CREATE TYPE %%s AS ENUM (%%s)', enumtypid::regtype,
    string_agg(quote_literal(enumlabel), ', ' ORDER BY enumsortorder)) FROM pg_enum GROUP BY enumtypid ORDER BY 1"""
_COLUMNS = """SELECT quote_ident(attname), format_type(atttypid, atttypmod), typname, atttypmod - 4, attnotnull,
        EXISTS (SELECT FROM pg_constraint WHERE contype = 'f' AND conrelid = attrelid AND attnum = ANY (conkey))
            OR attname ~ '(^|_)(uu)?id$',
        ARRAY(SELECT indexrelid::int8 FROM pg_index WHERE indrelid = attrelid
            AND indisunique AND attnum = ANY (indkey)),
        EXISTS (SELECT FROM pg_index WHERE indrelid = attrelid AND attnum = ANY (indkey))
    FROM pg_attribute JOIN pg_type t ON t.oid = atttypid
    WHERE attrelid = %s::regclass AND attnum > 0 AND NOT attisdropped ORDER BY attnum"""
_UNIQUE = "SELECT indexrelid::int8 FROM pg_index WHERE indrelid = %s::regclass AND indisunique"
_INDEXES = """SELECT CASE WHEN indisprimary THEN format('ALTER TABLE %%s ADD %%s', indrelid::regclass,
        (SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conindid = indexrelid AND contype = 'p'))
        ELSE pg_get_indexdef(indexrelid, 0, true) END
    FROM pg_index WHERE indrelid = ANY (%s::regclass[]) ORDER BY indexrelid"""
_FOREIGN_KEYS = """SELECT format('ALTER TABLE %%s ADD %%s NOT VALID', conrelid::regclass,
        replace(pg_get_constraintdef(oid), ' NOT VALID', '')) FROM pg_constraint
    WHERE contype = 'f' AND ARRAY[conrelid, confrelid]::regclass[] <@ %s::regclass[] ORDER BY oid"""
_EXTENSIONS = """SELECT format('CREATE EXTENSION IF NOT EXISTS %%I SCHEMA public', extname) FROM pg_extension
    WHERE extname <> 'plpgsql' ORDER BY 1"""
_SHORT = {"json": "'{}'", "jsonb": "'{}'", "bytea": "''", "text": "''", "varchar": "''"}


class _Column(NamedTuple):
    name: str
    type: str
    type_name: str
    length: int
    is_required: bool
    is_id: bool
    unique_indexes: list[int]
    is_indexed: bool

    def changed(self, values: Sequence[str]) -> str | None:
        """Its value in copy number `g`, if it is a key. An indexed column with few values is a state, and stays."""
        is_state = len(set(values)) <= min(_STATES_MAX, len(values) // 2)
        if not (self.is_id or self.unique_indexes or (self.is_indexed and not is_state)):
            return None
        match self.type_name:
            case "int4" | "int8" if self.type_name == "int8" or all(abs(int(one)) < _STEP * ROWS for one in values):
                return f"{self.name} + g * {_STEP}"
            case "uuid":
                return f"md5({self.name}::text || g)::uuid"
            case "text" | "varchar" | "bpchar" if not 0 < self.length < _KEY_LENGTH:
                return f"left(md5({self.name} || '/' || g), {_KEY_LENGTH})"
            case "timestamp" | "timestamptz" | "date":
                return f"{self.name} - g * interval '1 day'"
        return None

    def kept(self, values: Sequence[str]) -> str:
        is_wide = sum(map(len, values)) > _WIDTH_MAX * len(values) and self.type_name in _SHORT
        return f"{_SHORT[self.type_name]}::{self.type}" if is_wide else self.name


def grown(link: psycopg.Connection[Any], tables: Sequence[str]) -> Data:
    """Some tables of a database, with their indexes and foreign keys. A table may be named several times."""
    names = list(dict.fromkeys(tables))

    def texts(query: str, *values: object) -> list[str]:
        return [text for (text,) in link.execute(query.encode(), values)]

    start, small, large, filled = [*texts(_EXTENSIONS), *texts(_ENUMS)], [], [], set()
    for table in names:
        columns = [_Column(*row) for row in link.execute(_COLUMNS, [table])]
        declared = (f"{one.name} {one.type}{' NOT NULL' * one.is_required}" for one in columns)
        start.append(f"CREATE TABLE {table} ({', '.join(declared)})")
        listed = ", ".join(f"{one.name}::text" for one in columns)
        if not (rows := link.execute(f"SELECT {listed} FROM {table}".encode()).fetchall()):
            continue
        start.append(f"INSERT INTO {table} VALUES " + ", ".join(f"({', '.join(map(quoted, row))})" for row in rows))
        values = [[value for value in column if value is not None] for column in zip(*rows, strict=True)]
        changed = [one.changed(own) for one, own in zip(columns, values, strict=True)]
        distinct = {index for one, new in zip(columns, changed, strict=True) if new for index in one.unique_indexes}
        if distinct == {index for (index,) in link.execute(_UNIQUE, [table])}:
            copy = ", ".join(new or one.kept(own) for one, own, new in zip(columns, values, changed, strict=True))
            for statements, wanted in ((small, ROWS // 4), (large, ROWS)):
                copies = (wanted - 1) // len(rows)
                statements.append(f"INSERT INTO {table} SELECT {copy} FROM {table}, generate_series(1, {copies}) g")
            filled.add(table)
    end = *texts(_INDEXES, names), *texts(_FOREIGN_KEYS, names), f"ANALYZE {', '.join(names)}"
    return Data((*start, *small, *end), (*start, *large, *end), tuple(table for table in tables if table in filled))
