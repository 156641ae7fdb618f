"""Many rows for `bench.pauses`: more than one turn can go over, and more than a transaction keeps in memory."""

from __future__ import annotations

from typing import Any

import psycopg

from bench.pauses_statements import Long, sql


def _family(connection: psycopg.Connection[Any]) -> None:
    """One parent with 300,000 children, whose keys are in no order."""
    connection.execute("DROP TABLE IF EXISTS child, parent")
    connection.execute("CREATE TABLE parent (k int PRIMARY KEY); INSERT INTO parent VALUES (0)")
    connection.execute("CREATE TABLE child (id uuid PRIMARY KEY, k int REFERENCES parent ON DELETE CASCADE, n int)")
    connection.execute("INSERT INTO child SELECT md5(g::text)::uuid, 0, g FROM generate_series(1, 300000) g")


def _million(connection: psycopg.Connection[Any]) -> None:
    """A table that its statements fill, change and empty, in this order."""
    connection.execute("DROP TABLE IF EXISTS million; CREATE TABLE million (id int PRIMARY KEY, n int)")


def _resolved(connection: psycopg.Connection[Any]) -> None:
    """Rows that were intents a moment ago. RocksDB has not compacted those yet."""
    connection.execute("DROP TABLE IF EXISTS resolved; CREATE TABLE resolved (id int PRIMARY KEY)")
    connection.execute("INSERT INTO resolved SELECT generate_series(1, 300000)")
    connection.execute("SELECT pg_sleep(10)")  # they are resolved after the COMMIT is answered


SETUP = {"family": _family, "million": _million, "resolved": _resolved}
FAMILY, MILLION, RESOLVED = ("family",), ("million",), ("resolved",)

STATEMENTS = [
    Long("rank over a million rows", sql("SELECT max(r) FROM (SELECT rank() OVER (ORDER BY g) AS r FROM generate_series(1, 1000000) g) x")),
    Long("DISTINCT of 2 million texts", sql("SELECT count(*) FROM (SELECT DISTINCT g::text FROM generate_series(1, 2000000) g) x")),
    Long("join of 2 million rows by hash", sql("SELECT count(*) FROM generate_series(1, 2000000) a JOIN generate_series(1, 2000000) b ON a = b")),
    Long("EXCEPT of 2 million rows", sql("SELECT count(*) FROM (SELECT generate_series(1, 2000000) EXCEPT SELECT generate_series(1, 2000000)) x")),
    Long("array of 100 million", sql("SELECT cardinality(array_fill(1, ARRAY[100000000]) || 2)")),
    Long("pgp_sym_decrypt of 20 MB", sql("CREATE EXTENSION IF NOT EXISTS pgcrypto; SELECT length(pgp_sym_decrypt(pgp_sym_encrypt(repeat('x', 20000000), 'k'), 'k'))")),
    Long("SERIALIZABLE, 300,000 rows read", sql("BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT sum(n) FROM child; UPDATE parent SET k = k; COMMIT"), FAMILY),
    Long("FOR UPDATE, 300,000 rows", sql("SELECT count(*) FROM (SELECT * FROM child FOR UPDATE) x"), FAMILY),
    Long("pg_locks, ROLLBACK TO, 300,000 rows", sql("BEGIN; SAVEPOINT a; UPDATE child SET n = 0; SELECT count(*) FROM pg_locks; ROLLBACK TO a; COMMIT"), FAMILY),
    Long("UPDATE of 300,000 rows in columns", sql("SELECT sum(n) FROM child; UPDATE child SET n = n + 1; COMMIT; SELECT sum(n) FROM child"), FAMILY, patience=2),
    Long("UPDATE of 45,000 scattered rows in columns", sql("SELECT sum(n) FROM child; UPDATE child SET n = n + 1 WHERE id IN (SELECT md5(g::text)::uuid FROM generate_series(1, 45000) g); COMMIT; SELECT sum(n) FROM child"), FAMILY),
    Long("ON DELETE CASCADE, 300,000 rows", sql("DELETE FROM parent; COMMIT; SELECT * FROM child LIMIT 1"), FAMILY, FAMILY),
    Long("scans over 300,000 removed intents", sql("BEGIN; INSERT INTO resolved SELECT g FROM generate_series(-60000, -1) g; SELECT count(*) FROM resolved; SELECT * FROM resolved ORDER BY id DESC LIMIT 1; COMMIT"), RESOLVED, RESOLVED),
    Long("INSERT ... SELECT, a million rows", sql("INSERT INTO million SELECT g, 0 FROM generate_series(1, 1000000) g"), MILLION, patience=4),
    Long("UPDATE of a million rows", sql("UPDATE million SET n = 1; COMMIT; SELECT * FROM million LIMIT 1"), MILLION, patience=4),
    Long("DELETE of a million rows, and scans", sql("DELETE FROM million; COMMIT; " + "SELECT pg_sleep(5); SELECT * FROM million LIMIT 1; " * 4), MILLION, MILLION, patience=4),
]  # fmt: skip
