"""A trigger that only stamps a row with the time is a part of its UPDATE. All other triggers fire."""

from __future__ import annotations

import pytest

from shardforge.sql.session.session import Session
from tests.fixtures import session_after
from tests.inprocess import answer, failure, run, run_each, run_script

OLD = "'2001-01-01'"
session = session_after(
    "CREATE TABLE owner (id int PRIMARY KEY)",
    "INSERT INTO owner VALUES (1)",
    f"""CREATE TABLE t (id int PRIMARY KEY, n int CHECK (n < 100), owner int REFERENCES owner,
    at timestamptz DEFAULT {OLD}, utc timestamp(0) DEFAULT {OLD}, day date GENERATED ALWAYS AS (utc::date) STORED)""",
    "CREATE INDEX ON t (at)",
    "CREATE TABLE child (id int REFERENCES t)",
    "CREATE TABLE log (what text)",
    "INSERT INTO t SELECT g, 0, 1 FROM generate_series(1, 5) g",
    """CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql
    AS 'BEGIN INSERT INTO log VALUES (tg_name); RETURN NEW; END'""",
)
BY_KEY = "UPDATE t SET n = n + 1 WHERE id = 1"
STAMP = "NEW.at := now(); RETURN NEW;"


async def define(session: Session, body: str, options: str = "") -> None:
    await run(
        session, f"CREATE OR REPLACE FUNCTION f() RETURNS trigger LANGUAGE plpgsql {options} AS $$ BEGIN {body} END $$"
    )


async def attach(session: Session, events: str = "UPDATE", when: str = "") -> None:
    await run(session, f"CREATE TRIGGER f BEFORE {events} ON t FOR EACH ROW {when} EXECUTE FUNCTION f()")


async def is_fast(session: Session, sql: str = BY_KEY) -> bool:
    return ("Fast Path: one_row",) in await run(session, f"EXPLAIN {sql}")


async def stamped(session: Session) -> object:
    return await answer(session, f"SELECT id FROM t WHERE at > {OLD} ORDER BY id")


@pytest.mark.parametrize(
    "body",
    [
        STAMP,
        "new.at = CURRENT_TIMESTAMP; return new;",
        "NEW.at := transaction_timestamp(); NEW.utc := now() AT TIME ZONE 'utc'; RETURN NEW;",
        "NEW.at := date_trunc('second', statement_timestamp() + interval '1 day'); RETURN NEW;",
    ],
)
async def test_an_update_by_key_takes_the_fast_path_and_stamps_its_row(session: Session, body: str) -> None:
    await define(session, body)
    await attach(session, "INSERT OR UPDATE")
    assert await is_fast(session)
    await run(session, BY_KEY)
    assert await stamped(session) == [(1,)]


@pytest.mark.parametrize(
    "update",
    [
        "UPDATE t SET n = 5 WHERE id = 2",
        f"UPDATE t SET n = 5, at = {OLD}, utc = utc WHERE id < 3",
        "UPDATE t SET at = now() - interval '1 day' WHERE id = 2",
        "UPDATE t SET at = (1 / n)::text::timestamptz WHERE id = 2",
        "UPDATE t SET n = t.n + owner.id FROM owner WHERE owner.id = t.owner",
        "UPDATE t SET at = v.at FROM (SELECT id, to_timestamp(1 / n) AS at FROM t) v WHERE v.id = t.id",
        "UPDATE t SET utc = NULL, n = length(set_config('timezone', 'UTC', true)) WHERE id = 2",
        "UPDATE t SET id = 9 WHERE id = 2",
        "UPDATE t SET owner = 2 WHERE id = 2",
        "UPDATE t SET n = 100 WHERE id = 2",
        "UPDATE t SET n = 1 WHERE false",
    ],
)
async def test_the_results_are_those_of_the_trigger(session: Session, update: str) -> None:
    await define(session, "NEW.at := now(); NEW.utc := now(); RETURN NEW;")
    await attach(session)
    await run_each(session, "SET timezone = 'Asia/Tokyo'", "BEGIN", "SAVEPOINT s")
    results = []
    for off in ("on", "off"):
        await run(session, f"SET shardforge.fast_paths_off = {off}")
        returned = await answer(session, f"{update} RETURNING t.*")
        results.append((returned, await answer(session, "SELECT * FROM t WHERE at = now() ORDER BY id")))
        await run(session, "ROLLBACK TO s")
    assert results[0] == results[1]


@pytest.mark.parametrize(
    ("body", "options", "events", "when", "expected"),
    [
        ("NEW.at := now(); RETURN NULL;", "", "UPDATE", "", []),
        ("NEW.at := now(); RETURN OLD;", "", "UPDATE", "", []),
        ("OLD.at := now(); RETURN NEW;", "", "UPDATE", "", []),
        ("NEW.at := OLD.at; RETURN NEW;", "", "UPDATE", "", []),
        ("NEW.at := now() WHERE false; RETURN NEW;", "", "UPDATE", "", []),
        (f"IF NEW.n = 7 THEN {STAMP} END IF; RETURN NEW;", "", "UPDATE", "", []),
        ("NEW.at := now(); NEW.at := now(); RETURN NEW;", "", "UPDATE", "", [(1,)]),
        (STAMP, "SET timezone = 'Asia/Tokyo'", "UPDATE", "", [(1,)]),
        (STAMP, "", "UPDATE OF owner", "", []),
        (STAMP, "", "UPDATE", "WHEN (NEW.n = 7)", []),
    ],
)
async def test_any_other_trigger_fires(
    session: Session, body: str, options: str, events: str, when: str, expected: object
) -> None:
    await define(session, body, options)
    await attach(session, events, when)
    assert not await is_fast(session)
    await run(session, BY_KEY)
    assert await stamped(session) == expected


async def test_new_may_be_an_alias_for_old(session: Session) -> None:
    body = "DECLARE new ALIAS FOR old; BEGIN RETURN new; END"
    await run(session, f"CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS '{body}'")
    await attach(session)
    assert await run(session, f"{BY_KEY} RETURNING n") == [(0,)]


async def test_an_error_does_not_show_a_stamp_to_a_role_that_may_not_read_it(session: Session) -> None:
    await define(session, STAMP)
    await attach(session)
    await run_each(session, "CREATE ROLE r", "GRANT UPDATE (n), SELECT (id) ON t TO r", "SET ROLE r")
    error = await failure(session, "UPDATE t SET n = 100 WHERE id = 1")
    assert error.detail == "Failing row contains (id, n) = (1, 100)."


async def test_a_fault_of_the_body_is_told_only_when_a_row_comes(session: Session) -> None:
    await define(session, "NEW.missing := now(); RETURN NEW;")
    await attach(session)
    await run(session, "UPDATE t SET n = 1 WHERE id = 99")
    assert await answer(session, BY_KEY) == "42703"


async def test_a_stamp_sets_no_column_for_update_of(session: Session) -> None:
    await define(session, STAMP)
    await attach(session)
    await run(session, "CREATE TRIGGER always AFTER UPDATE ON t FOR EACH ROW EXECUTE FUNCTION note()")
    await run(session, BY_KEY)
    await run(session, "CREATE TRIGGER never AFTER UPDATE OF at ON t FOR EACH ROW EXECUTE FUNCTION note()")
    await run(session, BY_KEY)
    assert await run(session, "TABLE log") == [("always",), ("always",)]


async def test_a_kept_plan_follows_the_function_and_the_trigger(session: Session) -> None:
    await define(session, STAMP)
    await attach(session)
    await run_each(session, "PREPARE change (int) AS UPDATE t SET n = 1 WHERE id = $1", "EXECUTE change(1)")
    await define(session, "RETURN NEW;")
    await run(session, "EXECUTE change(2)")
    await define(session, STAMP)
    await run_each(session, "ALTER TABLE t DISABLE TRIGGER f", "EXECUTE change(3)", "ALTER TABLE t ENABLE TRIGGER f")
    await run_each(session, "SET session_replication_role = replica", "EXECUTE change(4)")
    await run_each(session, "RESET session_replication_role", "EXECUTE change(5)")
    assert await stamped(session) == [(1,), (5,)]


async def test_each_tenant_has_the_stamp_of_its_own_trigger(session: Session) -> None:
    await run(session, "CREATE EXTENSION moddatetime")
    for column in "ab":
        await run_script(
            session,
            f"""CREATE SCHEMA of_{column}; SET search_path = of_{column}, public;
            CREATE TABLE u (id int PRIMARY KEY, n int, a timestamptz, b timestamptz); INSERT INTO u VALUES (1);
            CREATE TRIGGER f BEFORE UPDATE ON u FOR EACH ROW EXECUTE FUNCTION moddatetime({column})""",
        )
    for column in "ab":
        await run(session, f"SET search_path = of_{column}, public")
        changed = await run(session, "UPDATE u SET n = 1 WHERE id = 1 RETURNING a IS NOT NULL, b IS NOT NULL")
        assert changed == [(column == "a", column == "b")]
    assert await is_fast(session, "UPDATE u SET n = 1 WHERE id = 1")
