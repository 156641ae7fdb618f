"""A kept plan is never wrong: amid random changes at two nodes, each statement answers as one that is planned anew."""

from __future__ import annotations

import os
from collections import Counter
from random import Random

import pytest

from shardforge.errors import DatabaseError
from shardforge.sql.routines.calls import Bodies
from shardforge.sql.routines.fragments import value_of
from shardforge.sql.session.plan_cache.cache import PlanCache
from shardforge.sql.session.preparing.recording import RecordingCatalog, _RecordingMap
from shardforge.sql.session.preparing.shared_plans import _recorded
from tests.inprocess import run, run_text
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, run_scene
from tests.slow import slow_after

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
CREATE TYPE pair AS (a int, b mood)
CREATE TYPE pointer AS (relation regclass)
CREATE TABLE w AS SELECT ROW(1, 'sad')::pair p
CREATE FUNCTION h(n int) RETURNS text LANGUAGE plpgsql AS 'DECLARE s small := n + 3; BEGIN RETURN f(n); END'
CREATE FUNCTION k() RETURNS text LANGUAGE plpgsql AS 'DECLARE y shape.y%TYPE := 1.5; BEGIN RETURN y; END'
CREATE FUNCTION l(r shape) RETURNS text LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT pg_typeof(r.y)::text); END'
CREATE FUNCTION e(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT $1'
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
CREATE TEMP TABLE shape (y text, x text) | DISCARD TEMP
CREATE TEMP TABLE pg_am () | DISCARD TEMP
CREATE TEMP TABLE heir () INHERITS (u); INSERT INTO heir VALUES (1, 1, 1) | DISCARD TEMP
CREATE DOMAIN pg_temp.small AS text | DISCARD TEMP
CREATE DOMAIN early.small AS numeric(3, 1) | DROP DOMAIN early.small
ALTER TYPE pair ADD ATTRIBUTE c int | ALTER TYPE pair DROP ATTRIBUTE c
CREATE OR REPLACE FUNCTION e(int) RETURNS int LANGUAGE sql AS 'SELECT -$1' | ALTER FUNCTION e STRICT
CREATE OPERATOR - (FUNCTION = length, RIGHTARG = text) | DROP OPERATOR - (NONE, text)
CREATE INDEX few ON t (id) WHERE n IN (1, 2, 3) | DROP INDEX few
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

STATEMENTS = """SELECT * FROM t WHERE id = #
SELECT * FROM t JOIN u ON u.t = t.id WHERE u.n IN (#, #, #)
SELECT * FROM u
SELECT * FROM v WHERE n < #
SELECT count(*) FROM t WHERE m = 'sad'
SELECT * FROM p
SELECT h(#), e(#)
SELECT k(), l(ROW(#, #))
SELECT #::small, count(*) FROM pg_am
SELECT p, to_json(p), (p).* FROM w
SELECT - 'abc'::text
SELECT * FROM t WHERE n IN (&) OR id = ANY (ARRAY[&])
SELECT f(#), g()
SELECT '{(shape)}'::pointer[]::text, $$not lifted$$
SELECT '{"(1,2)"}'::shape[], '2020-01-0#'::timestamptz
SELECT json_populate_record(NULL::shape, '{"y": #}')
INSERT INTO t (id, n) VALUES (9, #) RETURNING *
INSERT INTO p VALUES (#, #) RETURNING *
UPDATE u SET n = n + #, t = t + # WHERE id = 3 RETURNING *
DELETE FROM t WHERE id = # RETURNING id
DECLARE c CURSOR FOR SELECT * FROM t WHERE n > #; FETCH ALL FROM c""".splitlines()
"""A digit takes the place of #, and a list of digits that of &."""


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


async def fresh_answer(session, text):
    """The same without any kept plan or body."""
    kept = session.instance.plans, session.routines._bodies
    session.instance.plans, session.routines._bodies = PlanCache(0), Bodies()
    try:
        return await answer(session, text)
    finally:
        session.instance.plans, session.routines._bodies = kept


async def change(session, text):
    """Begin a transaction with a change, or without it if it does not fit the schema of the moment."""
    await run(session, "BEGIN")
    try:
        for part in text.split("; "):
            await run(session, part)
    except DatabaseError:
        await run(session, "ROLLBACK AND CHAIN")


def play(seed, changes=CHANGES, statements=STATEMENTS, rounds=ROUNDS):
    chance, made, counts = Random(seed), Counter(), Counter()

    async def compare(session):
        await run(session, f"SET LOCAL ROLE {chance.choice(['clerk', 'NONE', 'NONE'])}")
        for form in chance.choices(statements, k=5):
            listed = form.replace("&", ", ".join("#" * chance.randint(1, 9)))
            text = "".join(str(chance.randint(1, 5)) if letter == "#" else letter for letter in listed)
            telemetry = session.instance.telemetry
            misses = telemetry.plan_cache_misses_total
            kept = await answer(session, text)
            counts["kept" if telemetry.plan_cache_misses_total == misses else "planned"] += 1
            assert kept == await fresh_answer(session, text), f"a wrong plan: {text}"
            assert kept[0] != "XX000", kept

    async def scene(cluster: Cluster):
        sessions = [cluster.direct(node) for node in (1, 2, 2)]
        for text in SCHEMA:
            await run(sessions[0], text)
        for session in sessions:
            await run(session, "SET search_path = early, public")
        for _ in range(rounds):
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


@pytest.mark.parametrize("seed", slow_after(1, range(SEEDS)))
def test_a_kept_plan_answers_as_a_fresh_one(seed):
    assert play(seed)["kept"] > ROUNDS // 2


@pytest.mark.parametrize(
    ("changed", "asked"),
    [
        (("DISCARD TEMP",), ("FROM u", "pg_am", "::shape", "t WHERE id")),
        (("FUNCTION f", "FUNCTION e", "ALTER DOMAIN", "shape ALTER"), ("h(#)", "k()")),
        (("ALTER TYPE", "early.small", "OPERATOR"), ("FROM w", "::small", "'abc'")),
    ],
    ids=["temporary objects", "bodies", "types"],
)
@pytest.mark.slow
def test_a_kept_plan_follows_the_changes_of_one_kind(changed, asked):
    changes = [one for one in CHANGES if any(word in " ".join(one) for word in changed)]
    assert play(1, changes, [one for one in STATEMENTS if any(word in one for word in asked)], rounds=16)["kept"]


MUTANTS = {
    "an expression of a body is kept for good": (
        (value_of, "not frame.host.holds(plan.dependencies)", "False"),
        "CREATE FUNCTION f(int)",
        "h(#)",
    ),
    "a temporary table hides nothing": (
        (RecordingCatalog.relation, "names.add(name)", "names.discard(name)"),
        "CREATE TEMP TABLE t ",
        "* FROM t WHERE id",
    ),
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
        "pointer",
    ),
}


@pytest.mark.mutant
@pytest.mark.parametrize("name", MUTANTS)
def test_a_broken_build_is_noticed(name):
    mutant, changed, asked = MUTANTS[name]
    with mutated(*mutant), pytest.raises(AssertionError, match="a wrong plan"):
        play(1, [one for one in CHANGES if changed in one[0]], [one for one in STATEMENTS if asked in one])
