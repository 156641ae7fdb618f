"""Computes digests of a table's rows, and copies rows from one side of a migration to the other.

A row's hash is computed from its COPY text. A table's digest is its row count and the sum of those hashes.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from dataclasses import dataclass
from hashlib import blake2b
from itertools import batched
from typing import Final, NamedTuple

import psycopg

from shardforge.errors import QueryError
from shardforge.migration.servers import Connection, Say
from shardforge.migration.tables import Table
from shardforge.sql.catalog.quoting import quote_identifier, quote_literal

type Values = Mapping[str, str | None]
"""A row's values as text, by column name."""

SAY_SECONDS: Final = 5.0
_PIECE_BYTES: Final = 1 << 20
_KEYS_PER_QUERY: Final = 1000
_DELETE_BATCH_ROWS: Final = 100_000
_ESCAPES: Final = str.maketrans(
    {sign: f"\\{letter}" for sign, letter in zip("\\\b\f\n\r\t\v", "\\bfnrtv", strict=True)}
)
_NOT_VALID: Final = """
    SELECT contypid <> 0, CASE WHEN contypid <> 0 THEN contypid::regtype::text ELSE conrelid::regclass::text END,
        conname, pg_get_constraintdef(oid), obj_description(oid, 'pg_constraint')
    FROM pg_constraint WHERE contype IN ('c', 'n') AND NOT convalidated AND coninhcount = 0 AND (
        contypid <> 0 OR conname IN (SELECT conname FROM pg_constraint WHERE conrelid = ANY (%s::regclass[])))"""


@dataclass(slots=True)
class Digest:
    """A table's row count and the sum of its row hashes. Neither depends on the order of the rows."""

    rows: int = 0
    hashes: int = 0


type Differences = dict[str, tuple[Digest, Digest]]
"""The digests on the source and on the cluster, by table name."""


class Check(NamedTuple):
    """A NOT VALID constraint that was dropped for the duration of a copy."""

    of_domain: bool
    statements: str
    """The statements that recreate it."""


def hash_of(columns: Sequence[str], row: Values) -> int:
    """Return a row's hash, which is its contribution to the digest."""
    fields = ("\\N" if value is None else value.translate(_ESCAPES) for value in map(row.get, columns))
    return _hash(("\t".join(fields) + "\n").encode())


def _hash(line: psycopg.abc.Buffer) -> int:
    return int.from_bytes(blake2b(line, digest_size=16).digest())


def _lines(connection: Connection, table: Table, clauses: str = "") -> Iterator[psycopg.abc.Buffer]:
    columns = ", ".join(f"t.{quote_identifier(name)}" for name in table.written)
    query = f"COPY (SELECT {columns} FROM ONLY {table.name} t {clauses}) TO STDOUT"
    # Rolling back releases the table lock, so DDL does not have to wait for a long-lived snapshot to end.
    with connection.transaction(force_rollback=True), connection.cursor().copy(query.encode()) as copy:
        yield from copy  # each message is one row


def hashes_by_key(connection: Connection, table: Table, keys: Collection[tuple[str, ...]]) -> set[int]:
    """The hashes of the rows that have these keys."""
    key, found = table.key, set[int]()
    assert key is not None, "the table must have a key"
    names = ", ".join(f"c{position}" for position in range(len(key.columns)))
    same = " AND ".join(
        f"t.{quote_identifier(column.name)} {key.operators[position]} u.c{position}::{column.type}"
        for position, column in enumerate(key.columns)
    )
    for batch in batched(keys, _KEYS_PER_QUERY, strict=False):
        arrays = (psycopg.sql.quote(list(values), connection) + "::text[]" for values in zip(*batch, strict=True))
        found.update(map(_hash, _lines(connection, table, f"JOIN unnest({', '.join(arrays)}) u ({names}) ON {same}")))
    return found


def digests(one: Connection, other: Connection, table: Table, say: Say) -> tuple[Digest, Digest]:
    """Compute a table's digest on both sides concurrently, reading all rows."""

    def read(connection: Connection, digest: Digest) -> None:
        for line in _lines(connection, table):
            digest.rows += 1
            digest.hashes += _hash(line)

    first, second = Digest(), Digest()
    with ThreadPoolExecutor(2) as threads:
        readers = {threads.submit(read, one, first): one, threads.submit(read, other, second): other}
        try:
            while True:
                done, running = wait(readers, SAY_SECONDS, FIRST_EXCEPTION)
                for reader in done:
                    reader.result()
                if not running:
                    return first, second
                say(f"Comparing {table.name}: {min(first.rows, second.rows):,} rows read.")
        finally:
            for reader, connection in readers.items():
                if not reader.done():
                    connection.cancel()


def differing(source: Connection, target: Connection, tables: Collection[Table], say: Say) -> Differences:
    """Return the tables whose rows differ between the two sides."""
    found = {table.name: digests(source, target, table, say) for table in tables}
    return {name: (there, here) for name, (there, here) in found.items() if there != here}


def raise_on_differences(found: Differences, hint: str) -> None:
    """Raise 55000 if any table differs."""
    if found:
        lines = (
            f"{name}: {there.rows} rows on the source, {here.rows} on the cluster"
            for name, (there, here) in found.items()
        )
        raise QueryError("the digests of some tables differ", "55000", detail="\n  ".join(lines), hint=hint)


def drop_not_valid_checks(connection: Connection, tables: Collection[str]) -> list[Check]:
    """Drop the NOT VALID constraints that existing rows of these tables might violate.

    An inherited constraint is dropped from the table that defines it.
    """
    found = []
    for of_domain, owner, name, definition, comment in connection.execute(_NOT_VALID, [list(tables)]).fetchall():
        alter, constraint = (
            f"ALTER {'DOMAIN' if of_domain else 'TABLE'} {owner}",
            f"CONSTRAINT {quote_identifier(name)}",
        )
        connection.execute(f"{alter} DROP {constraint}".encode())
        statements = f"{alter} ADD {constraint} {definition}"
        if comment is not None:
            statements += f"; COMMENT ON {constraint} ON {'DOMAIN ' * of_domain}{owner} IS {quote_literal(comment)}"
        found.append(Check(of_domain, statements))
    return found


def empty(connection: Connection, table: Table) -> None:
    """Remove all rows of a table. The caller must have disabled triggers in the session."""
    if not connection.execute(f"SELECT FROM ONLY {table.name} LIMIT 1".encode()).fetchall():
        return
    try:
        with connection.transaction():
            connection.execute(f"TRUNCATE ONLY {table.name}".encode())
    except psycopg.errors.FeatureNotSupported:  # a foreign key references the table
        key = ", ".join(quote_identifier(column.name) for one in table.keys[:1] for column in one.columns) or "ctid"
        some = f"SELECT {key} FROM ONLY {table.name} LIMIT {_DELETE_BATCH_ROWS}"
        deleted = _DELETE_BATCH_ROWS
        while deleted >= _DELETE_BATCH_ROWS:
            deleted = connection.execute(f"DELETE FROM ONLY {table.name} WHERE ({key}) IN ({some})".encode()).rowcount


def copy(origin: Connection, destination: Connection, table: Table, clauses: str = "") -> None:
    """Append a table's rows from `origin` to the same table in `destination`."""
    columns = f"({', '.join(map(quote_identifier, table.written))})" if table.written else ""
    copy_lines(_lines(origin, table, clauses), destination, f"{table.name} {columns}")


def copy_lines(lines: Iterable[psycopg.abc.Buffer], destination: Connection, target: str) -> None:
    """Append rows in COPY's text format to `target`, which is a table's name with an optional list of columns."""
    with destination.cursor().copy(f"COPY {target} FROM STDIN".encode()) as writer:
        piece = bytearray()
        for line in lines:
            piece += line
            if len(piece) > _PIECE_BYTES:
                writer.write(piece)
                piece = bytearray()
        writer.write(piece)


def copy_again(origin: Connection, goal: Connection, table: Table) -> None:
    """Replace a table's rows in `goal` with those in `origin`, without firing triggers or checking foreign keys."""
    fires = "SELECT FROM pg_class WHERE oid = %s::regclass AND (relhastriggers OR relhasrules)"
    with goal.transaction():
        if goal.execute(fires, [table.name]).fetchall():  # only if needed, since some owners may not set this
            goal.execute("SET LOCAL session_replication_role = replica")
        checks = drop_not_valid_checks(goal, [table.name])
        empty(goal, table)
        copy(origin, goal, table)
        for check in checks:
            goal.execute(check.statements.encode())
