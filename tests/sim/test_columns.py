"""The columnar copy in a cluster: at the nodes that are asked, and once for the processes of a machine."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Any

import pytest

from shardforge.config import Config
from shardforge.node.incarnation import Incarnation
from shardforge.sql.columnar import database, keeper, sharing
from shardforge.sql.columnar.queries import ColumnarQueries
from shardforge.txn.feeds import change_watcher
from tests.asynchronous import given_by
from tests.sim.scenes import Cluster, SceneClient, run_scene, until

ROWS = 400
REPORT = "SELECT count(*), sum(amount), max(note) FROM sale"
SORTED = "SELECT id, note FROM sale ORDER BY amount, id"
FIRST, FURTHER = 3, 4


@pytest.fixture(autouse=True)
def one_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    """Two of the nodes share their copy, and a small result travels as a large one does."""
    begin = Incarnation.begin

    def begun(services, *others):
        return begin(services, *others[:-2], FIRST if services.host.node == FURTHER else None, others[-1])

    monkeypatch.setattr(Incarnation, "begin", begun)
    monkeypatch.setattr(change_watcher, "HINTS_MAX", ROWS // 2)
    monkeypatch.setattr(keeper, "AHEAD_ROWS", 100)
    monkeypatch.setattr(database, "BATCH_ROWS", 100)
    monkeypatch.setattr(sharing, "MESSAGE_BYTES", 1000)
    monkeypatch.setattr(sharing, "RESULT_BYTES", 3000)


def play(scene: Callable[[Cluster, SceneClient], Awaitable[None]]) -> None:
    def configure(config: Config) -> Config:
        return replace(config, columns=replace(config.columns, enabled=True, rows_min=50, wait_ms=60_000))

    async def whole(cluster: Cluster) -> None:
        await cluster.lead(2, 2)
        writer = await cluster.session(1)
        await writer.run(
            "CREATE TABLE sale (id int PRIMARY KEY, amount int, note text)",
            f"INSERT INTO sale SELECT g, g % 97, 'note ' || g FROM generate_series(1, {ROWS}) g",
        )
        await scene(cluster, writer)

    run_scene(whole, nodes=4, configure=configure)


async def by_columns(cluster: Cluster, node: int, client: SceneClient, query: str = REPORT) -> bool:
    """Whether columns answer a query. The answer is that of rows in any case."""
    telemetry = cluster[node].instance.telemetry
    before = telemetry.columnar_queries_total
    found = await client.rows(query)
    await client.run("SET shardforge.columnar = off")
    assert found == await client.rows(query)
    await client.run("SET shardforge.columnar = on")
    return telemetry.columnar_queries_total > before


@pytest.mark.parametrize("node", [FIRST, FURTHER])
def test_columns_have_the_commits_of_all_nodes_and_the_view_of_the_transaction(node: int) -> None:
    async def scene(cluster: Cluster, writer: SceneClient) -> None:
        client, old = await cluster.session(node), await cluster.session(node)
        assert await by_columns(cluster, node, client)
        await old.run("BEGIN ISOLATION LEVEL REPEATABLE READ", "UPDATE sale SET amount = 1000 WHERE id = 50")
        await writer.run("DELETE FROM sale WHERE id < 20")
        await cluster.lead(1, 2)
        await writer.run("UPDATE sale SET amount = 0 WHERE id > 380")
        assert await by_columns(cluster, node, client, SORTED)
        assert await by_columns(cluster, node, old)
        await old.run("COMMIT")
        await writer.run("UPDATE sale SET amount = 1")
        await until(
            lambda: all(one.changes.backlog is None for one in cluster[FIRST].instance.columnar.copy.watched.values())
        )
        assert await by_columns(cluster, node, client), "more has changed than watches keep"
        await writer.run("ALTER TABLE sale DROP amount, ADD amount int DEFAULT 2")
        assert await by_columns(cluster, node, client)
        assert await client.outcome("SELECT sum(1 / (id - 399)) FROM sale") == "22012"
        assert await by_columns(cluster, node, client)

        moment = await cluster[1].store.oracle.next()
        await until(lambda: cluster[FIRST].store.snapshots.oldest(moment) >= moment)
        assert [number for number in (1, 2, 3) if cluster[number].instance.columnar.copy.is_open] == [FIRST]

    play(scene)


@given_by(play)
async def test_rows_answer_while_the_first_process_is_away(cluster: Cluster, _writer: SceneClient) -> None:
    client = await cluster.session(FURTHER)
    assert await by_columns(cluster, FURTHER, client)
    await cluster.crash(FIRST)
    assert not await by_columns(cluster, FURTHER, client)
    await cluster.restart(FIRST)
    await asyncio.sleep(1)
    assert await by_columns(cluster, FURTHER, client)


@pytest.mark.parametrize("ending", ["timeout", "crash"])
def test_a_query_ends_at_the_first_process_when_its_client_is_gone(
    ending: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def running() -> bool:
        return any(task.get_name() == "columnar query" for task in asyncio.all_tasks())

    async def scene(cluster: Cluster, _writer: SceneClient) -> None:
        client, held = await cluster.session(FURTHER), cluster.hold(sharing.FETCH, answers=True)
        query = client.start("SET statement_timeout = '1s'", SORTED)
        await held.caught()
        assert running()
        if ending == "crash":
            await cluster.crash(FURTHER)
        assert (await query == "57014") == (ending == "timeout")
        await until(lambda: not running(), 4 if ending == "crash" else 0.5)

    monkeypatch.setattr(sharing, "ABANDONED_SECONDS", 3)
    play(scene)


@pytest.mark.interpreted
def test_a_query_that_goes_to_the_copy_is_planned_for_its_new_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    wait = ColumnarQueries.wait

    async def scene(cluster: Cluster, writer: SceneClient) -> None:
        async def wait_beside_ddl(queries: ColumnarQueries, *how: Any) -> None:
            monkeypatch.setattr(ColumnarQueries, "wait", wait)
            move = "WITH old AS (DELETE FROM ONLY sale WHERE id < 9 RETURNING *) INSERT INTO child TABLE old"
            await writer.run("BEGIN", "CREATE TABLE child () INHERITS (sale)", move, "COMMIT")
            await wait(queries, *how)

        reader = await cluster.session(FIRST)
        expected = await reader.rows(REPORT)
        monkeypatch.setattr(ColumnarQueries, "wait", wait_beside_ddl)
        assert await reader.rows(REPORT) == expected
        assert await reader.value("SELECT count(*) FROM child") == 8

    play(scene)
