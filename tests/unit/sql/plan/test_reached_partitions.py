"""COPY, INSERT from a query and foreign keys pay only for the partitions that their rows need."""

from __future__ import annotations

import pytest

from shardforge.node import Node
from shardforge.sql.session.session import Session
from tests.inprocess import failure, run, run_script, session_of
from tests.locks import begin_waiting
from tests.refusals import fails_with
from tests.unit.sql.plan.test_chosen_partitions import LOCKED, TREE
from tests.unit.sql.test_linear_statements import calls

FILL = "INSERT INTO t SELECT g, 'x', g FROM generate_series(31, 32) g"
TRIGGER = """
CREATE FUNCTION move_on() RETURNS trigger LANGUAGE plpgsql AS
$$BEGIN PERFORM set_config('my.day', '31', true); RETURN NEW; END$$;
CREATE TRIGGER move_on BEFORE INSERT ON t1 FOR EACH ROW EXECUTE FUNCTION move_on();
"""


async def _copy(session: Session, table: str, lines: str, between: tuple[Session, str] | None = None) -> str:
    copy = (await session.run(session.prepare(f"COPY {table} FROM STDIN"))).copy_in
    if between is not None:
        await run_script(*between)
    await copy.feed(lines.encode())
    tag = await copy.finish()
    await session.finish_implicit()
    return tag


async def _locked(session: Session) -> str:
    return " ".join(name for (name,) in await run(session, LOCKED))


async def test_a_copy_locks_the_partitions_of_its_rows_and_writes_by_their_newest_definitions(
    session: Session, other: Session
) -> None:
    await run_script(session, TREE)
    await _copy(session, "t", "32\tx\t6\n")
    await run(session, "BEGIN")
    ddl = other, "TRUNCATE t3; CREATE INDEX ON t3 (n)"
    assert await _copy(session, "t", "33\tx\t7\n22\tb\t8\n", ddl) == "COPY 2"
    assert await _locked(session) == "t t2 t2b t3"
    await run_script(session, "COMMIT; SET enable_seqscan = off")
    assert await run(session, "SELECT day FROM t3 WHERE n IN (6, 7)") == [(33,)]
    assert await run(session, "SELECT * FROM t2b WHERE day = 22") == [(8, "b", 22)]


@pytest.mark.parametrize(
    ("ddl", "sqlstate"),
    [
        (TRIGGER, "40001"),
        ("ALTER TABLE t1 ADD CHECK (n < 5)", "23514"),
        ("CREATE TABLE t5 (LIKE t); ALTER TABLE t ATTACH PARTITION t5 FOR VALUES FROM (50) TO (60)", "23514"),
    ],
)
async def test_a_running_copy_never_passes_over_what_ddl_has_added(
    session: Session, other: Session, ddl: str, sqlstate: str
) -> None:
    await run_script(session, TREE)
    with fails_with(sqlstate):
        await _copy(session, "t", "12\tx\t7\n55\tx\t1\n", (other, ddl))


async def test_an_insert_that_has_waited_for_a_partition_plans_it_again(session: Session, other: Session) -> None:
    await run_script(session, f"{TREE}; DELETE FROM t3; {FILL}")
    await run_script(other, "BEGIN; TRUNCATE t3")
    insert = await begin_waiting(session, FILL)
    await run(other, "COMMIT")
    await insert
    assert await run(session, "SELECT day FROM t3 ORDER BY 1") == [(31,), (32,)]


async def test_a_partitions_trigger_may_change_the_setting_that_gives_the_key(session: Session) -> None:
    await run_script(session, f"{TREE}; {TRIGGER}; SET my.day = 11; BEGIN")
    await run(session, "INSERT INTO t SELECT current_setting('my.day')::int, g FROM generate_series(1, 1) g")
    assert "t3" in await _locked(session)


async def test_only_a_statement_that_may_take_a_key_away_locks_the_tables_that_refer_to_it(session: Session) -> None:
    await run_script(
        session,
        f"""{TREE}; CREATE TABLE up (n int PRIMARY KEY, note text); INSERT INTO up SELECT generate_series(1, 5);
        ALTER TABLE t ADD FOREIGN KEY (n) REFERENCES up ON UPDATE CASCADE;
        CREATE TABLE down (day int, kind text, FOREIGN KEY (day, kind) REFERENCES t);
        INSERT INTO down VALUES (21, 'b')""",
    )
    for sql, locked in (
        ("INSERT INTO up VALUES (6)", "up"),
        ("UPDATE up SET note = 'a'", "up"),
        ("UPDATE t SET n = 1 WHERE day = 11", "t t1 up"),
        ("UPDATE up SET n = 9 WHERE n = 1", "down rest t t1 t2 t2a t2b t3 up"),
    ):
        await run_script(session, f"BEGIN; {sql}")
        assert await _locked(session) == locked, sql
        await run(session, "ROLLBACK")
    for sql in (
        "UPDATE t SET day = 12 WHERE day = 21 AND kind = 'b'",
        "WITH u AS (UPDATE t SET n = 1 WHERE day = 21 AND n = 2) DELETE FROM t WHERE day = 21 AND n = 3",
        "INSERT INTO t SELECT 20 + g, 'b', 1 FROM generate_series(1, 1) g"
        " ON CONFLICT (day, kind) DO UPDATE SET day = 22",
        "INSERT INTO down VALUES (22, 'b')",
    ):
        assert (await failure(session, sql)).sqlstate == "23503", sql
    await run_script(session, "TRUNCATE t CASCADE; INSERT INTO t VALUES (22, 'b', 1)")
    await run(session, "INSERT INTO down VALUES (22, 'b')")
    assert (await failure(session, "INSERT INTO down VALUES (21, 'b')")).sqlstate == "23503"


async def _use(session: Session, table: str) -> None:
    await run(session, f"INSERT INTO {table}_up VALUES (1, '')")
    await run(session, f"UPDATE {table}_up SET note = 'a' WHERE id = 1")
    await run(session, f"INSERT INTO {table} SELECT g, 1 FROM generate_series(1, 1) g")
    await _copy(session, table, "2\t1\n")
    await run(session, f"INSERT INTO {table}_down VALUES (1), (2)")


async def test_they_cost_the_same_among_few_and_many_partitions(node: Node) -> None:
    session, costs = session_of(node), []
    for table, count in ("warm", 3), ("few", 3), ("many", 30):
        parts = [f"CREATE TABLE {table}_{n} PARTITION OF {table} FOR VALUES IN ({n})" for n in range(count)]
        await run_script(
            session,
            f"""CREATE TABLE {table}_up (id int PRIMARY KEY, note text);
            CREATE TABLE {table} (day int PRIMARY KEY, up int REFERENCES {table}_up) PARTITION BY LIST (day);
            {"; ".join(parts)}; CREATE TABLE {table}_down (day int REFERENCES {table})""",
        )
        await run(session, f"EXPLAIN INSERT INTO {table} VALUES (0)")  # it makes the map of the bounds
        costs.append(await calls(_use(session, table), "shardforge.sql"))
    assert costs[2] <= 1.1 * costs[1], costs
