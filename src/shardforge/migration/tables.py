"""The tables of a database that hold rows, their digests, and copying one of them again."""

from __future__ import annotations

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from hashlib import blake2b
from typing import Any, Final, NamedTuple

import psycopg

from shardforge.migration.servers import Server
from shardforge.sql.catalog.quoting import quote_identifier, quote_qualified

OF_USERS: Final = (
    "n.nspname !~ '^pg_' AND n.nspname <> 'information_schema'"
    " AND c.oid NOT IN (SELECT objid FROM pg_depend WHERE classid = 'pg_class'::regclass AND deptype = 'e')"
)
"""A condition on pg_class c and pg_namespace n."""
_TABLES: Final = f"""
    SELECT n.nspname, c.relname, c.relpersistence = 'p',
        c.relreplident = 'f' OR pg_get_replica_identity_index(c.oid) IS NOT NULL,
        ARRAY(SELECT attname::text FROM pg_attribute
            WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attgenerated = '' ORDER BY attnum)
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE c.relkind = 'r' AND {OF_USERS}
    ORDER BY 1, 2"""
_PIECE_BYTES: Final = 1 << 20


class Table(NamedTuple):
    """A table or a partition."""

    name: str
    """With its schema, as SQL."""
    logged: bool
    identified: bool
    """Whether it has a replica identity, without which updates and deletes cannot be published."""
    columns: str

    @property
    def reading(self) -> bytes:
        """The statement that gives its rows."""
        return f"COPY (SELECT {self.columns} FROM ONLY {self.name}) TO STDOUT".encode()


class Digest(NamedTuple):
    """The number of a table's rows, and the sum of their hashes: it does not depend on their order."""

    rows: int
    hashes: int


def tables_of(server: Server) -> dict[str, Table]:
    """The tables of users, by their names."""
    found = (
        Table(quote_qualified(schema, name), logged, identified, ", ".join(map(quote_identifier, columns)))
        for schema, name, logged, identified, columns in server.rows(_TABLES)
    )
    return {table.name: table for table in found}


def relations_of(server: Server, condition: str) -> list[str]:
    """The names of the relations of users that meet a condition on pg_class c."""
    joined = "pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace"
    rows = server.rows(f"SELECT nspname, relname FROM {joined} WHERE {condition} AND {OF_USERS} ORDER BY c.oid")
    return [quote_qualified(*row) for row in rows]


def digest(connection: psycopg.Connection[Any], table: Table) -> Digest:
    """Read all rows of a table."""
    rows = hashes = 0
    with connection.cursor().copy(table.reading) as copy:
        for line in copy:  # a message is a row
            rows += 1
            hashes += int.from_bytes(blake2b(line, digest_size=16).digest())
    return Digest(rows, hashes)


def differing(
    one: psycopg.Connection[Any], other: psycopg.Connection[Any], tables: Sequence[Table]
) -> dict[Table, tuple[Digest, Digest]]:
    """The tables whose rows are not the same at both sides. Both are read at the same time."""
    with ThreadPoolExecutor(2) as threads:
        first, second = threads.map(lambda side: [digest(side, table) for table in tables], (one, other))
    return {table: (a, b) for table, a, b in zip(tables, first, second, strict=True) if a != b}


def copy_again(origin: psycopg.Connection[Any], goal: psycopg.Connection[Any], table: Table) -> None:
    """Replace the rows of a table at one side by those at the other, without its triggers and foreign keys."""
    with goal.transaction():
        goal.execute("SET LOCAL session_replication_role = replica")
        goal.execute(f"DELETE FROM ONLY {table.name}".encode())
        writing = f"COPY {table.name} {f'({table.columns})' if table.columns else ''} FROM STDIN".encode()
        with origin.cursor().copy(table.reading) as read, goal.cursor().copy(writing) as write:
            piece = bytearray()
            for line in read:
                piece += line
                if len(piece) > _PIECE_BYTES:
                    write.write(piece)
                    piece = bytearray()
            write.write(piece)
