"""A statement that names a row by its primary key looks in a guessed tenant first, and a wrong guess costs only time.

The scripts have the form that `test_lock_order` describes.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any

import pytest

from shardforge.encoding.keys import is_colocated, shard_key_prefix
from shardforge.shard.client.router import Router
from shardforge.sql.execute import pairs, row_finder
from shardforge.sql.execute.dml.locked_source import LockedSource
from shardforge.sql.session.fastpath.routing import queries
from shardforge.sql.types.oids import INT4
from shardforge.txn import statement_locks
from tests.asynchronous import given_by
from tests.sim.mutation import mutated
from tests.sim.remote.test_lock_order import Script, overtaken, play_scripts
from tests.sim.remote.test_moving_rows import COUNT, DELETE, FIRST, HOLD, MOVE, REFER, ROWS, SCHEMA, SHARDED
from tests.sim.remote.test_round_trips import trips
from tests.sim.scenes import Cluster, SceneClient, run_scene

SEE = "SELECT n FROM member WHERE tenant = 1"
ONE = "SELECT 1 / count(n) FROM member WHERE id = 1"
"""Fails with 22012 if it misses the row."""
JOINED = "SELECT 1 / count(n) FROM post JOIN member ON member.id = member WHERE post.tenant = 1"
MOVE_SECOND = "UPDATE member SET tenant = 2 WHERE id = 2"
OTHER = "stamped WHERE tenant = 1 AND id = 1"
BACK = "UPDATE member SET tenant = 1 WHERE id = 1"


def scripts_at(level: str) -> dict[str, Script]:
    """B has seen the rows in tenant 1 when each script begins."""
    is_strict = level != "READ COMMITTED"
    lost, gone = ("40001", "40001") if is_strict else ("ok", "23503")
    begin = f"B: SET TRANSACTION ISOLATION LEVEL {level}"
    hinted = [f"B: {SEE}", "B: COMMIT", "B: BEGIN", begin]
    seen, moved = [*hinted, f"B: SELECT FROM {OTHER}"], [*hinted, f"C: {MOVE}", "C: COMMIT"]
    counted = f"(1,2,ann,{int(not is_strict)})"
    scripts: dict[str, Script] = {
        "a query finds a moved row": ([*moved, f"B: {ONE}"], FIRST, "(1,2,ann,0)"),
        "an update finds a moved row": ([*moved, f"B: {COUNT}"], FIRST, "(1,2,ann,1)"),
        "a conditional update finds a moved row": ([*moved, f"B: {COUNT} AND n = 0"], FIRST, "(1,2,ann,1)"),
        "a deletion finds a moved row": ([*moved, f"B: {DELETE}"], FIRST, ""),
        "a lock finds a moved row": ([*moved, f"B: {HOLD}", f"A: {HOLD} NOWAIT -> 55P03"], FIRST, "(1,2,ann,0)"),
        "an update follows a row": ([*seen, *overtaken(HOLD, COUNT, MOVE, ending=lost)], FIRST, counted),
        "a conditional update follows a row": (
            [*seen, *overtaken(HOLD, f"{COUNT} AND n = 0", MOVE, ending=lost)],
            FIRST,
            counted,
        ),
        "an update stays with a row whose move is undone": (
            [*seen, *overtaken(HOLD, COUNT, MOVE, end="ROLLBACK")],
            FIRST,
            "(1,1,ann,1)",
        ),
        "a hint that is newer than the snapshot misleads nobody": (
            [*seen, f"A: {MOVE}", "A: COMMIT", f"B: {ONE}", f"B: {COUNT} -> {lost}"],
            FIRST,
            counted,
        ),
        "a foreign key accepts a row that has moved since the snapshot": (
            [*seen, f"C: {MOVE}", "C: COMMIT", f"B: {REFER}", f"A waits: {DELETE}", "B: COMMIT", "A ends -> 23503"],
            "post",
            "(1,1,1) (9,1,2)",
        ),
        "a foreign key keeps a guessed row": (
            [*seen, f"B: {REFER}", f"A waits: {DELETE}", "B: COMMIT", "A ends -> 23503"],
            "post",
            "(1,1,1) (9,1,2)",
        ),
        "a foreign key keeps the id of a guessed row": (
            [*seen, f"B: {REFER}", "A waits: UPDATE member SET id = 7 WHERE id = 1", "B: COMMIT", "A ends"],
            "post",
            "(1,1,) (9,1,2)",
        ),
        "a foreign key follows a row": ([*seen, *overtaken(HOLD, REFER, MOVE)], "post", "(1,1,1) (9,1,2)"),
        "a foreign key misses a deleted row": (
            [*seen, *overtaken(HOLD, REFER, DELETE, ending=gone)],
            "post",
            "(9,1,2)",
        ),
        "a foreign key misses a row that its transaction has deleted": (
            [*seen, f"B: {DELETE}", f"B: {REFER} -> 23503"],
            "post",
            "(9,1,2)",
        ),
        "a foreign key that waits holds no later row": (
            [
                *seen,
                *overtaken(
                    HOLD, "INSERT INTO post VALUES (1, 1, 1), (2, 1, 2)", "SELECT FROM member FOR UPDATE NOWAIT"
                ),
            ],
            "post",
            "(1,1,1) (2,1,2) (9,1,2)",
        ),
        "a transaction follows its own moves": (
            [
                *seen,
                *(
                    f"B: {one}"
                    for one in ("SAVEPOINT s", MOVE, COUNT, "ROLLBACK TO s", COUNT, ONE, MOVE_SECOND, JOINED)
                ),
            ],
            "member",
            "(1,1,ann,1) (2,2,bob,0)",
        ),
        "ids change places across tenants": (
            [
                *seen,
                f"B: {MOVE}",
                "B: UPDATE member SET id = 3 WHERE id = 1",
                "B: UPDATE member SET id = 1 WHERE id = 2",
                "B: UPDATE member SET id = 2 WHERE id = 3",
                f"B: {COUNT}",
            ],
            "member",
            "(1,1,bob,1) (2,2,ann,0)",
        ),
        "a join finds a row in another tenant": (
            [*seen, f"C: {MOVE_SECOND}", "C: COMMIT", f"B: {JOINED}", "B: COMMIT", f"B: {JOINED}"],
            "post",
            "(9,1,2)",
        ),
    }
    if not is_strict:
        scripts |= {
            "a wrong guess leaves no lock": (
                [*moved, f"B: {COUNT} AND n = 9", "B: UPDATE member SET n = 1 WHERE id = 7", f"A: {BACK}"],
                FIRST,
                "(1,1,ann,0)",
            ),
            "a lone update finds a moved row": ([*moved, "B: COMMIT", f"B: {COUNT}"], FIRST, "(1,2,ann,1)"),
            "a lone update follows a row": ([*seen, "B: COMMIT", *overtaken(HOLD, COUNT, MOVE)], FIRST, counted),
        }
    if level == "SERIALIZABLE":
        for change in (COUNT, MOVE, DELETE, MOVE_SECOND):
            ending = "ok" if change == MOVE_SECOND else "40001"
            other = (f"SET TRANSACTION ISOLATION LEVEL {level}", f"SELECT FROM {OTHER}", change, "COMMIT")
            steps = [*hinted, f"B: {ONE}", *(f"A: {one}" for one in other)]
            scripts[f"a guessed read conflicts only with changes of its row: {change}"] = (
                [*steps, f"B: DELETE FROM {OTHER}", f"B: COMMIT -> {ending}"],
                "stamped",
                "" if ending == "ok" else "(1,1)",
            )
    return scripts


async def play(scripts: dict[str, Script], node: int, cluster: Cluster, repeats: int = 1) -> None:
    await play_scripts(SCHEMA, ROWS, list(scripts.items()) * repeats, node, cluster)


@pytest.mark.costly
@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])
@pytest.mark.parametrize("node", [1, 2], ids=["at the leader", "at another node"])
def test_a_wrong_guess_changes_no_outcome(node: int, level: str) -> None:
    repeats = 2 if level == "READ COMMITTED" else 1  # a fast path needs a plan from the cache
    run_scene(partial(play, scripts_at(level), node, repeats=repeats), shards=1)


MUTANTS = {
    "a query finds a moved row": (pairs.by_primary_key, "if entry not in found", "if guesses[entry] is None"),
    "a conditional update finds a moved row": (LockedSource._lock_guessed_or_search, "bool(found)", "True"),
    "a foreign key accepts a row that has moved since the snapshot": (
        statement_locks._try_share,
        "with transaction.as_of_now():",
        "if True:",
    ),
    "a foreign key that waits holds no later row": (statement_locks.share_leading, "break", "continue"),
}


@pytest.mark.mutant
@pytest.mark.parametrize("name", MUTANTS)
def test_a_broken_build_is_noticed(name: str) -> None:
    with mutated(*MUTANTS[name]), pytest.raises(AssertionError, match=name):
        run_scene(partial(play, {name: scripts_at("REPEATABLE READ")[name]}, 2), shards=1)


# ---- what a right guess saves --------------------------------------------------------------------

TABLES = (
    f"CREATE TABLE project (id int PRIMARY KEY, tenant int, n int DEFAULT 0, a text, b text) {SHARDED}",
    f"CREATE TABLE task (id int PRIMARY KEY, tenant bigint, project int REFERENCES project, n int) {SHARDED}",
    "CREATE INDEX ON task (tenant, n)",
    "CREATE INDEX ON project (tenant, a)",
    "INSERT INTO project SELECT g, g % 2, 0, g FROM generate_series(1, 300) g",  # too many rows to leave hints
    "INSERT INTO task SELECT g, g % 2, g, g FROM generate_series(1, 300) g",
)
JOIN = "SELECT project.* FROM task JOIN project ON project.id = project WHERE task.tenant = 1 AND task.n IN ({0}, -1)"


async def clients(cluster: Cluster) -> tuple[SceneClient, SceneClient]:
    near, far = await cluster.session(1), await cluster.session(2)
    await near.run(*TABLES)
    return near, far


@pytest.fixture
def keys(monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """Record each key whose shard any node looks up, or at which it begins a scan."""
    routed: list[bytes] = []

    def recorded(method: Any) -> Any:
        return lambda router, key, *more, **how: routed.append(key) or method(router, key, *more, **how)

    for name in ("shard_of", "part"):
        monkeypatch.setattr(Router, name, recorded(getattr(Router, name)))
    return routed


def left_tenant(keys: list[bytes]) -> list[bytes]:
    """Return the keys of global indexes and of other tenants than 1."""
    own = shard_key_prefix([1], [INT4])
    assert any(key.startswith(own) for key in keys)
    return [key for key in keys if (is_colocated(key) or key.startswith(b"h")) and not key.startswith(own)]


@pytest.mark.costly
@pytest.mark.interpreted
@given_by(run_scene, shards=4)
async def test_a_right_guess_stays_in_the_tenant(cluster: Cluster, *, keys: list[bytes]) -> None:
    near, far = await clients(cluster)
    cases = [
        ("", "UPDATE task SET project = {0} + 2 WHERE tenant = 1 AND id = {0}"),
        ("", "UPDATE task SET project = id + 100 WHERE tenant = 1 AND n IN ({0}, {0} + 2)"),
        ("", JOIN),
        ("", "SELECT a FROM task LEFT JOIN project ON project.id = project WHERE task.tenant = 1 AND task.id = {0}"),
        ("SELECT * FROM task WHERE tenant = 1 AND id = {0}", JOIN.split("WHERE")[0] + "WHERE task.id = {0}"),
        ("SELECT * FROM project WHERE tenant = 1 AND a = '{0}'", "SELECT * FROM project WHERE id = {0}"),
        ("SELECT * FROM project WHERE id = {0}", "SELECT * FROM project WHERE id = {0} FOR UPDATE"),
        ("SELECT * FROM project WHERE id = {0}", "UPDATE project SET n = 1 WHERE id = {0} AND n = 0"),
        ("INSERT INTO project VALUES (-{0}, 1)", "UPDATE project SET tenant = 1, n = 1 WHERE id = -{0}"),
    ]
    rows = iter(range(1, 300, 4))
    for client in (near, far):
        for before, statement in cases:
            for _, row in zip(range(2), rows, strict=False):
                await asyncio.sleep(0.1)
                await client.run(*[before.format(row)] * bool(before))
                keys.clear()
                await client.run(statement.format(row))
                assert left_tenant(keys) == [], statement


@pytest.mark.costly
@pytest.mark.parametrize("is_block", [False, True], ids=["autocommit", "in a block"])
def test_a_right_guess_takes_no_more_round_trips_than_a_named_tenant(is_block: bool) -> None:
    async def scene(cluster: Cluster) -> None:
        _, far = await clients(cluster)
        statements = (
            "SELECT * FROM project WHERE id = {0}{1}",
            "SELECT * FROM project WHERE id = {0}{1} FOR UPDATE",
            "UPDATE project SET n = n + 1 WHERE id = {0}{1}",
            "UPDATE task SET tenant = 1, project = {0} + 2 WHERE id = {0}{1}",
            "DELETE FROM task WHERE id = {0}{1}",
            JOIN.replace("tenant = 1", "tenant = 1{2}"),
        )
        counts: list[list[int]] = []
        for first, tenant in ((1, ("", "")), (101, (" AND tenant = 1", " AND project.tenant = 1"))):
            counts.append([])
            for statement in reversed(statements):
                for row in range(first, first + 8, 2):  # the last execution has its plan at the leader
                    await asyncio.sleep(0.5)
                    await far.run(*(f"SELECT * FROM {table} WHERE id = {row}" for table in ("task", "project")))
                    text = statement.format(row, *tenant)
                    count = await trips(cluster, far, *(("BEGIN", text, "COMMIT") if is_block else (text,)))
                counts[-1].append(count)
                first += 10
        assert all(guessed <= named for guessed, named in zip(*counts, strict=True)), counts

    run_scene(scene, shards=4)


async def a_block_has_changed_a_row_of_another_tenant(cluster: Cluster) -> None:
    near, far = await clients(cluster)
    await near.run("UPDATE task SET project = 2 WHERE id = 1")
    for _ in range(3):
        await far.run(JOIN.format(1))
        await asyncio.sleep(0.1)
    await far.run("BEGIN", "UPDATE project SET n = 7 WHERE id = 2")
    assert await far.rows(JOIN.format(1)) == [(2, 0, 7, "2", None)]


@pytest.mark.mutant
def test_a_join_that_may_leave_its_tenant_sees_all_writes_of_its_transaction() -> None:
    run_scene(a_block_has_changed_a_row_of_another_tenant, shards=1)
    with mutated(queries.route_query, "route.may_leave_prefix", "False"), pytest.raises(AssertionError):
        run_scene(a_block_has_changed_a_row_of_another_tenant, shards=1)


POLICIES = (
    "tenant = current_setting('app.tenant')::int",
    "tenant = current_setting('app.tenant', true)::bigint",
    "tenant = nullif(current_setting('app.tenant', true), '')::int",
    "tenant = (SELECT current_setting('app.tenant')::int)",
    "tenant = own_tenant()",
    "tenant = opaque_tenant()",
)


@pytest.mark.costly
@pytest.mark.interpreted
@given_by(run_scene, shards=4)
async def test_a_policy_names_the_tenant(cluster: Cluster, *, keys: list[bytes]) -> None:
    near, far = await clients(cluster)
    setting = "current_setting('app.tenant')::int"
    await near.run(
        f"CREATE FUNCTION own_tenant() RETURNS int STABLE RETURN {setting}",
        f"CREATE FUNCTION opaque_tenant() RETURNS int STABLE LANGUAGE plpgsql AS $$BEGIN RETURN {setting}; END$$",
        "CREATE ROLE app",
        "GRANT ALL ON project, task TO app",
        *(f"ALTER TABLE {table} ENABLE ROW LEVEL SECURITY" for table in ("project", "task")),
        *(f"CREATE POLICY own ON {table} USING (false)" for table in ("project", "task")),
    )
    await far.run("SET ROLE app", "SET app.tenant = 1")
    statements = (
        "SELECT id + 0 * n FROM project WHERE id = {0}",
        "SELECT id FROM project WHERE id IN ({0}, 2)",
        "SELECT id FROM project WHERE id = {0} FOR UPDATE",
        "SELECT id FROM project WHERE a = '{0}'",
        "SELECT project.id + 0 * project.n FROM task JOIN project ON project.id = project WHERE task.id = {0}",
        "UPDATE project SET tenant = 1, n = 1 WHERE id = {0} RETURNING id",
        "UPDATE task SET project = {0} + 2 WHERE id = {0} RETURNING id",
    )
    rows, outside = iter(range(1, 300, 4)), []
    for policy in POLICIES:
        await near.run(*(f"ALTER POLICY own ON {table} USING ({policy})" for table in ("project", "task")))
        for statement, row in zip(statements, rows, strict=False):
            await asyncio.sleep(0.1)
            keys.clear()
            assert await far.rows(statement.format(row)) == [(row,)]
            outside += [(policy, statement)] * bool(left_tenant(keys))
    assert outside == []


@pytest.mark.costly
@given_by(run_scene, shards=1)
async def test_a_deferred_key_finds_rows_in_partitions_of_any_layout(cluster: Cluster) -> None:
    client = await cluster.session(2)
    await client.run(
        "CREATE TABLE whole (id int PRIMARY KEY, tenant int, name text) PARTITION BY LIST (id)",
        "ALTER TABLE whole SET (shard_key = 'tenant')",
        "CREATE TABLE alike PARTITION OF whole FOR VALUES IN (1, 11)",
        "CREATE TABLE named PARTITION OF whole FOR VALUES IN (2, 12) WITH (shard_key = 'name')",
        "CREATE TABLE hashed PARTITION OF whole FOR VALUES IN (3, 13) WITH (sharding = 'hash')",
        f"CREATE TABLE item (id int PRIMARY KEY, tenant int, whole int REFERENCES whole INITIALLY DEFERRED) {SHARDED}",
    )
    for row in (1, 2, 3):
        refer = f"INSERT INTO item VALUES ({row}, 1, {row})"
        insert = f"INSERT INTO whole VALUES ({row}, 1, 'x')"
        assert await client.outcome("BEGIN", insert, refer, f"DELETE FROM whole WHERE id = {row}", "COMMIT") == "23503"
        await client.run("BEGIN", refer, insert, f"UPDATE whole SET tenant = 2 WHERE id = {row}", "COMMIT")
        await client.run(f"INSERT INTO item VALUES (-{row}, 2, {row}), (-1{row}, 1, {row})")
        assert await client.outcome(f"INSERT INTO item VALUES (9, 1, 1{row})") == "23503"


def test_hints_are_bounded_and_keep_the_latest() -> None:
    hints, count = row_finder.RowHints(), 3 * row_finder.HINTS_MAX
    for number in range(count):
        hints.put(b"%d" % number, b"tenant")
    assert (hints.get(b"0"), hints.get(b"%d" % (count - row_finder.HINTS_MAX))) == (b"", b"tenant")
    assert len(hints.take_all()) <= 2 * row_finder.HINTS_MAX
