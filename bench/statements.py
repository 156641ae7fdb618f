"""PostgreSQL and ShardForge in turn: the short statements that applications send most.

Rates are pgbench's transactions a second, without connecting.
"""

from __future__ import annotations

from bench.scripts import compare

ROWS = 30_000
TABLES = f"""
CREATE TABLE person (id int PRIMARY KEY, email text UNIQUE, name text);
CREATE TABLE purchase (id serial PRIMARY KEY, person int REFERENCES person, amount int, at timestamptz DEFAULT now());
CREATE INDEX ON purchase (person);
INSERT INTO person SELECT n, 'p' || n || '@example.org', 'name ' || n FROM generate_series(1, {ROWS}) n;
INSERT INTO purchase (person, amount) SELECT n % {ROWS // 3} + 1, n FROM generate_series(1, {ROWS}) n;
ANALYZE
"""
PICK = f"\\set p random(1, {ROWS // 3})\n"
SCRIPTS = {
    "SELECT by the primary key": f"{PICK}SELECT name FROM person WHERE id = :p;\n",
    "SELECT by a unique column": f"{PICK}SELECT id, name FROM person WHERE email = 'p' || :p || '@example.org';\n",
    "SELECT of three rows by an index": (
        f"{PICK}SELECT id, amount FROM purchase WHERE person = :p ORDER BY id LIMIT 20;\n"
    ),
    "SELECT by three keys": f"{PICK}SELECT name FROM person WHERE id IN (:p, :p + 7, :p + 9);\n",
    "join by keys": (
        f"{PICK}SELECT amount, name FROM purchase JOIN person ON person.id = purchase.person WHERE purchase.id = :p;\n"
    ),
    "sum over an index": f"{PICK}SELECT count(*), sum(amount) FROM purchase WHERE person = :p;\n",
    "UPDATE by the primary key": f"{PICK}UPDATE person SET name = 'new' WHERE id = :p;\n",
    "INSERT RETURNING, with a foreign key": (
        f"{PICK}INSERT INTO purchase (person, amount) VALUES (:p, 1) RETURNING id;\n"
    ),
}


def main() -> None:
    compare("statements", __doc__, TABLES, SCRIPTS)
