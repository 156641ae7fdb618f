"""A kept plan is never wrong: amid random changes at two nodes, each statement answers as one that is planned anew."""

from __future__ import annotations

import os
from collections import Counter
from random import Random

import pytest

from shardforge.errors import DatabaseError
from shardforge.sql.session.plan_cache.recording import _RecordingMap
from shardforge.sql.session.plan_cache.shared_plans import _recorded
from tests.inprocess import run, run_text
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, run_scene

SEEDS = int(os.environ.get("KEPT_PLAN_SEEDS", "2"))
ROUNDS = 40

SCHEMA = """CREATE ROLE clerk
CREATE ROLE staff
CREATE SCHEMA early
CREATE TYPE mood AS ENUM ('sad', 'glad')
CREATE DOMAIN small AS int
CREATE TABLE shape (x int, y int)
CREATE TABLE t (id int PRIMARY KEY, n int, m mood DEFAULT 'sad')
CREATE TABLE u (id int PRIMARY KEY, t int, n small)
CREATE TABLE p (id int, n int) PARTITION BY LIST (id)
CREATE TABLE p1 PARTITION OF p FOR VALUES IN (1, 2, 3)
CREATE TABLE p2 (id int, n int)
CREATE VIEW v AS SELECT id, n FROM t
CREATE FUNCTION f(bigint) RETURNS bigint LANGUAGE sql AS 'SELECT $1 + sum(n) FROM t'
CREATE FUNCTION g() RETURNS text LANGUAGE plpgsql AS 'DECLARE r t; BEGIN SELECT * INTO r FROM t; RETURN r; END'
CREATE FUNCTION twice() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.n := 2 * NEW.n; RETURN NEW; END'
CREATE POLICY few ON t TO staff USING (id < 3)
INSERT INTO t SELECT g, g FROM generate_series(1, 5) g
INSERT INTO u SELECT g, g, g FROM generate_series(1, 5) g
INSERT INTO p2 VALUES (4, 4)
GRANT ALL ON ALL TABLES IN SCHEMA public TO clerk""".splitlines()

CHANGES = [
    line.split(" | ")
    for line in """ALTER TABLE t ADD extra int DEFAULT 7 | ALTER TABLE t DROP extra
ALTER TABLE shape ALTER y TYPE numeric(3, 1) | ALTER TABLE shape ALTER y TYPE int
ALTER TABLE shape RENAME TO former | ALTER TABLE former RENAME TO shape
ALTER TABLE u RENAME n TO k | ALTER TABLE u RENAME k TO n
ALTER TABLE t ALTER m SET DEFAULT 'glad' | ALTER TABLE t ALTER m DROP DEFAULT
CREATE UNIQUE INDEX one ON t (n) | DROP INDEX one
ALTER TABLE u ADD CONSTRAINT key FOREIGN KEY (t) REFERENCES t | ALTER TABLE u DROP CONSTRAINT key
ALTER TABLE p ATTACH PARTITION p2 DEFAULT | ALTER TABLE p DETACH PARTITION p2
ALTER TABLE p1 ADD CONSTRAINT low CHECK (n < 0) | ALTER TABLE p1 DROP CONSTRAINT low
CREATE TRIGGER twice BEFORE INSERT ON p1 FOR EACH ROW EXECUTE FUNCTION twice() | DROP TRIGGER twice ON p1
CREATE RULE never AS ON DELETE TO t DO INSTEAD NOTHING | DROP RULE never ON t
CREATE TABLE early.u AS SELECT 1 id, 1 t, 99 n | DROP TABLE early.u
CREATE TEMP TABLE t AS SELECT 1 id, 77 n | DISCARD TEMP
CREATE TEMP TABLE scratch () | DISCARD TEMP
CREATE OR REPLACE VIEW v AS SELECT id, -n n FROM t | CREATE OR REPLACE VIEW v AS SELECT id, n FROM t
CREATE FUNCTION f(int) RETURNS text LANGUAGE sql AS $$SELECT 'closer'$$ | DROP FUNCTION f(int)
ALTER TYPE mood RENAME VALUE 'sad' TO 'blue' | ALTER TYPE mood RENAME VALUE 'blue' TO 'sad'
ALTER DOMAIN small ADD CONSTRAINT low CHECK (VALUE < 6) | ALTER DOMAIN small DROP CONSTRAINT low
ALTER SCHEMA early RENAME TO late | ALTER SCHEMA late RENAME TO early
ALTER TABLE t ENABLE ROW LEVEL SECURITY | ALTER TABLE t DISABLE ROW LEVEL SECURITY
GRANT staff TO clerk | REVOKE staff FROM clerk
ALTER ROLE clerk BYPASSRLS | ALTER ROLE clerk NOBYPASSRLS
REVOKE ALL ON u FROM clerk | GRANT ALL ON u TO clerk
GRANT USAGE ON SCHEMA early TO clerk | REVOKE USAGE ON SCHEMA early FROM clerk
SET search_path = public | SET search_path = early, public
SET timezone = 'Asia/Tokyo' | RESET timezone
TRUNCATE p2 | INSERT INTO p2 VALUES (4, 4)
ANALYZE t | ANALYZE u""".splitlines()
]
"""Each change, and one that takes it back."""

STATEMENTS = """SELECT @ * FROM t WHERE id = #
SELECT @ * FROM t JOIN u ON u.t = t.id WHERE u.n IN (#, #, #)
SELECT @ * FROM u
SELECT @ * FROM v WHERE n < #
SELECT @ count(*) FROM t WHERE m = 'sad'
SELECT @ * FROM p
SELECT @ f(#), g()
SELECT @ '{shape}'::regclass[]::text, $$not lifted$$
SELECT @ '{"(1,2)"}'::shape[], '2020-01-0#'::timestamptz
SELECT @ json_populate_record(NULL::shape, '{"y": #}')
INSERT @ INTO t (id, n) VALUES (9, #) RETURNING *
INSERT @ INTO p VALUES (#, #) RETURNING *
UPDATE @ u SET n = n + #, t = t + # WHERE id = 3 RETURNING *
DELETE @ FROM t WHERE id = # RETURNING id
DECLARE c CURSOR FOR SELECT @ * FROM t WHERE n > #; FETCH ALL FROM c""".splitlines()
"""A comment of its own takes the place of @ where a statement must be planned anew, and a digit that of #."""


async def answer(session, text):
    """What a statement gives. It is rolled back."""
    await run(session, "SAVEPOINT before")
    try:
        rows, types = [await run_text(session, part) for part in text.split("; ")][-1]
        return sorted(rows, key=repr), types
    except DatabaseError as error:
        return error.sqlstate, error.message
    finally:
        await run(session, "ROLLBACK TO before")


async def change(session, text):
    """Begin a transaction with a change, or without it if it does not fit the schema of the moment."""
    await run(session, "BEGIN")
    try:
        await run(session, text)
    except DatabaseError:
        await run(session, "ROLLBACK AND CHAIN")


def play(seed, changes=CHANGES, statements=STATEMENTS):
    chance, made, counts = Random(seed), Counter(), Counter()

    async def compare(session):
        await run(session, f"SET LOCAL ROLE {chance.choice(['clerk', 'NONE', 'NONE'])}")
        for form in chance.choices(statements, k=5):
            text = "".join(str(chance.randint(1, 5)) if letter == "#" else letter for letter in form)
            telemetry = session.instance.telemetry
            misses = telemetry.plan_cache_misses_total
            kept = await answer(session, text.replace("@", ""))
            counts["kept" if telemetry.plan_cache_misses_total == misses else "planned"] += 1
            assert kept == await answer(session, text.replace("@", f"/* {counts.total()} */")), f"a wrong plan: {text}"
            assert kept[0] != "XX000", kept

    async def scene(cluster: Cluster):
        sessions = [cluster.direct(node) for node in (1, 2, 2)]
        for text in SCHEMA:
            await run(sessions[0], text)
        for session in sessions:
            await run(session, "SET search_path = early, public")
        for _ in range(ROUNDS):
            changer, reader, number = chance.choice(sessions), chance.choice(sessions), chance.randrange(len(changes))
            await change(changer, changes[number][made[number] % 2])
            await compare(changer)
            commits = chance.random() < 0.8
            made[number] += commits
            await run(changer, "COMMIT" if commits else "ROLLBACK")
            await run(reader, "BEGIN")
            await compare(reader)
            await run(reader, "ROLLBACK")
        for session in sessions:
            await session.close()

    run_scene(scene, seed=seed)
    return counts


@pytest.mark.parametrize("seed", range(SEEDS))
def test_a_kept_plan_answers_as_a_fresh_one(seed):
    assert play(seed)["kept"] > ROUNDS // 2


MUTANTS = {
    "a name that was not found is forgotten": (
        (
            _RecordingMap.get,
            "if found is None else",
            "if found is None and not self._dependencies.entries.pop((self._name, key)) else",
        ),
        "CREATE TABLE early.u",
        "* FROM u",
    ),
    "input functions are not recorded": (
        (_recorded, "CatalogFunctions(recording,", "CatalogFunctions(catalog,"),
        "RENAME TO former",
        "regclass",
    ),
}


@pytest.mark.interpreted
@pytest.mark.parametrize("name", MUTANTS)
def test_a_broken_build_is_noticed(name):
    mutant, changed, asked = MUTANTS[name]
    with mutated(*mutant), pytest.raises(AssertionError, match="a wrong plan"):
        play(1, [one for one in CHANGES if changed in one[0]], [one for one in STATEMENTS if asked in one])
