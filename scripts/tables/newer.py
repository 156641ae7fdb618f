"""Writes the functions, aggregates and casts that PostgreSQL 16 to 18 added, from a PostgreSQL 18 server.

    NEWER_DSN="host=..." python -m scripts.tables.newer

The files have the columns of those that `catalogs.sql` writes, and then the version that added the row. A function that
got more parameters, or names for them, counts as a new one, because its old form stays.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from itertools import count
from typing import Any, Final

import psycopg

from scripts.tables.extensions import FOLDER, QUERIES

FIRST_SPARE_OID: Final = 8000
"""A row whose oid is taken in 15 is numbered from here. No release of PostgreSQL uses 8000 to 9999."""
_FIRST_OIDS: Final = {16: 6107, 17: 6312, 18: 6347}
"""Each release numbers most of its new functions behind those of the one before."""
_OUT_OF_ORDER: Final = {
    17: (1843, 1844, 2307, 2769, 2770, 2771, 3160, 3161, 3325, 3549, 3577, 3578, 3775, 3786, 3813, 4549, 6099, 6105),
    18: (6230, 6313, *range(6251, 6270)),
}
_NAME, _SOURCE, _KIND, _TYPES, _PARAMETERS = 1, 2, 4, 10, 13


def _rows_of_15(table: str) -> list[list[str]]:
    return [line.split("\t") for line in (FOLDER / f"pg_{table}.tsv").read_text("utf-8").splitlines()]


def _rows_of_18(connection: psycopg.Connection[Any], table: str) -> Iterator[list[str]]:
    query = QUERIES.read_text("utf-8").split(f"\\o pg_{table}.tsv\n")[1].split(";\n")[0]
    result = connection.execute(query).pgresult
    assert result is not None, "a query has a result"
    for row in range(result.ntuples):
        yield [(result.get_value(row, column) or b"").decode() for column in range(result.nfields)]


def _version(oid: str) -> str:
    """The version that added a function. A server does not tell it."""
    listed = [version for version, oids in _OUT_OF_ORDER.items() if int(oid) in oids]
    return str(max(listed or [version for version, first in _FIRST_OIDS.items() if first <= int(oid)], default=18))


def _functions(rows: Iterable[list[str]], spare: Iterator[int]) -> Iterator[list[str]]:
    by_oid = {row[0]: row for row in _rows_of_15("proc")}
    by_signature = {(row[_NAME], row[_TYPES]): row for row in by_oid.values()}
    for row in rows:
        same = by_signature.get((row[_NAME], row[_TYPES]))
        if same is not None and (same[_PARAMETERS] or not row[_PARAMETERS] or row[_KIND] != "f"):
            continue
        version, old = _version(row[0]), by_oid.get(row[0])
        if old is not None:
            row[0] = str(next(spare))
            if same is None and old[_SOURCE] == row[_SOURCE]:  # the old implementation takes other arguments
                row[_SOURCE] += f"_{version}"
        yield [*row, version]


def _write(table: str, rows: Iterable[list[str]]) -> None:
    lines = ["\t".join(row) + "\n" for row in sorted(rows, key=lambda row: int(row[0]))]
    (FOLDER / f"newer_{table}.tsv").write_text("".join(lines), "utf-8")


def main() -> None:
    """Write the files."""
    spare = count(FIRST_SPARE_OID)
    with psycopg.connect(os.environ["NEWER_DSN"]) as connection:
        _write("proc", _functions(_rows_of_18(connection, "proc"), spare))
        known = {row[0] for row in _rows_of_15("aggregate")}
        aggregates = [row for row in _rows_of_18(connection, "aggregate") if row[0] not in known]
        _write("aggregate", ([*row, _version(row[0])] for row in aggregates))
        ends = [row[1:3] for row in _rows_of_15("cast")]
        casts = [row for row in _rows_of_18(connection, "cast") if row[1:3] not in ends]
        _write("cast", ([str(next(spare)), *row[1:], _version(row[3])] for row in casts))


if __name__ == "__main__":
    main()
