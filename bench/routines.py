"""PostgreSQL and ShardForge in turn: a trigger and functions in PL/pgSQL, beside the same work without them.

Rates are pgbench's transactions a second, without connecting.
"""

from __future__ import annotations

from bench.scripts import compare

ROWS = 10_000
TABLES = f"""
CREATE TABLE plain (id int PRIMARY KEY, balance int);
CREATE TABLE stamped (id int PRIMARY KEY, balance int, changed timestamptz);
CREATE TABLE watched (id int PRIMARY KEY, balance int);
CREATE TABLE history (id int, old int, new int);
INSERT INTO plain SELECT n, 0 FROM generate_series(1, {ROWS}) n;
INSERT INTO stamped SELECT n, 0 FROM generate_series(1, {ROWS}) n;
INSERT INTO watched SELECT n, 0 FROM generate_series(1, {ROWS}) n;
CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN NEW.changed := now(); RETURN NEW; END $$;
CREATE TRIGGER stamp BEFORE UPDATE ON stamped FOR EACH ROW EXECUTE FUNCTION stamp();
CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN INSERT INTO history VALUES (NEW.id, OLD.balance, NEW.balance); RETURN NULL; END $$;
CREATE TRIGGER note AFTER UPDATE ON watched FOR EACH ROW EXECUTE FUNCTION note();
CREATE FUNCTION transfer(source int, target int, amount int) RETURNS int LANGUAGE plpgsql AS $$
DECLARE left_over int;
BEGIN
  UPDATE plain SET balance = balance - amount WHERE id = least(source, target) RETURNING balance INTO left_over;
  UPDATE plain SET balance = balance + amount WHERE id = greatest(source, target);
  RETURN left_over;
END $$;
CREATE FUNCTION digits(n int) RETURNS int LANGUAGE plpgsql AS $$
DECLARE total int := 0;
BEGIN FOR i IN 1 .. n LOOP total := total + i % 10; END LOOP; RETURN total; END $$
"""
PICK = f"\\set a random(1, {ROWS})\n"
PAIR = f"\\set a random(1, {ROWS // 2})\n\\set b random({ROWS // 2 + 1}, {ROWS})\n"
SCRIPTS = {
    "UPDATE": f"{PICK}UPDATE plain SET balance = balance + 1 WHERE id = :a;\n",
    "UPDATE, trigger BEFORE": f"{PICK}UPDATE stamped SET balance = balance + 1 WHERE id = :a;\n",
    "UPDATE, trigger AFTER that inserts": f"{PICK}UPDATE watched SET balance = balance + 1 WHERE id = :a;\n",
    "transfer by four statements": (
        f"{PAIR}BEGIN;\nUPDATE plain SET balance = balance - 1 WHERE id = :a;\n"
        "UPDATE plain SET balance = balance + 1 WHERE id = :b;\nEND;\n"
    ),
    "transfer by a function": f"{PAIR}SELECT transfer(:a, :b, 1);\n",
    "function, loop of 100": "SELECT digits(100);\n",
}


def main() -> None:
    compare("routines", __doc__, TABLES, SCRIPTS)
