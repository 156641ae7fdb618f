"""Adds what pgvector 0.8 has beyond 0.5.1 to the files of `extensions`, but for sparsevec.

    EXTENSIONS_DSN="host=... dbname=scratch" python -m scripts.tables.vector

Stored definitions name objects by their oids. So an object that the files have keeps its oid, and the others get the
next ones of `LATER_VECTOR_OIDS`.
"""

from __future__ import annotations

import os
from itertools import count
from typing import Final

import psycopg

from scripts.tables.extensions import FOLDER, MEMBERS, METHODS, field_text, numbered, table_queries
from shardforge.sql import pgdata

_IDENTITIES: Final = {
    "pg_type": (1,),
    "pg_proc": (1, 10),
    "pg_operator": (1, 5, 6),
    "pg_cast": (1, 2),
    "pg_opclass": (1, 2),
}
"""The columns that tell an object. Types come first, because the others are told by them."""
_CLASSES: Final = """
    SELECT oid, opcmethod, opcname, 0, 10, 0, opcintype, opcdefault, opckeytype, 'vector' FROM pg_opclass
    WHERE oid >= 16384 AND (opcintype = 'bit'::regtype OR opcintype = ANY (%s)) ORDER BY oid"""
_SPARSE: Final = "SELECT objid FROM pg_depend WHERE pg_describe_object(classid, objid, 0) ~ 'sparsevec'"


def _rows(table: str) -> list[list[str]]:
    return [line.split("\t") for line in (FOLDER / f"extension_{table[3:]}.tsv").read_text("utf-8").splitlines()]


def _renumbered(row: list[str], columns: tuple[int, ...], numbers: dict[int, int]) -> list[str]:
    return [numbered(field, numbers) if at in columns else field for at, field in enumerate(row)]


def main() -> None:
    """Extend the files."""
    last = max(int(row[0]) for table in _IDENTITIES for row in _rows(table))
    free = count(max(last + 1, pgdata.LATER_VECTOR_OIDS.start))
    with psycopg.connect(os.environ["EXTENSIONS_DSN"], autocommit=True) as connection:
        connection.execute("CREATE EXTENSION IF NOT EXISTS vector")
        [(version,)] = connection.execute("SELECT extversion FROM pg_extension WHERE extname = 'vector'")
        sparse = set(connection.execute(_SPARSE))
        members = [row[0] for row in connection.execute(MEMBERS, ("vector", "vector")) if row not in sparse]
        methods = connection.execute("SELECT oid, amname FROM pg_am")
        numbers = {oid: METHODS[name] for oid, name in methods if name in METHODS}
        added: set[int] = set()
        for table, (query, columns) in (table_queries() | {"pg_opclass": (_CLASSES, (0, 1, 6))}).items():
            rows = [[field_text(value) for value in row] for row in connection.execute(query, (members,))]
            if identity := _IDENTITIES.get(table):
                known = {tuple(row[at] for at in identity): int(row[0]) for row in _rows(table)}
                for row in rows:
                    key = tuple(_renumbered(row, columns, numbers)[at] for at in identity)
                    numbers[int(row[0])] = known.get(key) or next(free)
                    if key not in known:
                        added.add(int(row[0]))
            new = [_renumbered(row, columns, numbers) for row in rows if int(row[0]) in added]
            with (FOLDER / f"extension_{table[3:]}.tsv").open("a", encoding="utf-8") as file:
                file.writelines("\t".join(row) + "\n" for row in new)
    listing, before = FOLDER / "extension.tsv", pgdata.extensions()["vector"].version
    listing.write_text(listing.read_text("utf-8").replace(f"vector\t{before}", f"vector\t{version}"), "utf-8")


if __name__ == "__main__":
    main()
