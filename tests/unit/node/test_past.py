"""Stale reads, and cursors of change feeds, outlive a restart and a change of the controller."""

from __future__ import annotations

from pathlib import Path

from shardforge.node import Node
from tests.inprocess import on_disk, run, running_node, session_of
from tests.refusals import fails_with
from tests.three_nodes import Three, until
from tests.unit.sql.session import test_as_of as as_of
from tests.unit.sql.session import test_changefeed as feeds


async def history(node: Node) -> tuple[str, int]:
    """A moment and a cursor between two versions of a row."""
    session = session_of(node)
    await run(session, "CREATE TABLE t (id int PRIMARY KEY, v int)")
    await run(session, "INSERT INTO t VALUES (1, 10)")
    moment, cursor = await as_of.now(session), await feeds.now(node)
    await run(session, "UPDATE t SET v = 11")
    return moment, cursor


async def read_at(node: Node, moment: str) -> list:
    session = session_of(node)
    await run(session, f"SET shardforge.as_of_system_time = '{moment}'")
    return await run(session, "SELECT v FROM t")


async def changes_since(node: Node, cursor: int) -> list:
    return [event.after for event in await feeds.everything(node, cursor) if event.kind != "resolved"]


async def assert_refused(node: Node, moment: str, cursor: int, sqlstate: str) -> None:
    for read in (lambda: read_at(node, moment), lambda: changes_since(node, cursor)):
        with fails_with(sqlstate):
            await read()


async def successor(three: Three, lost: Node) -> Node:
    three.fabric.isolate(lost.id)
    node = await three.controller(other_than=lost.id)
    three.fabric.cut.clear()
    return node


async def test_they_outlive_a_restart(tmp_path: Path) -> None:
    config = on_disk(tmp_path)
    async with running_node(config) as node:
        moment, cursor = await history(node)
    async with running_node(config) as node:
        assert await read_at(node, moment) == [(10,)]
        assert await changes_since(node, cursor) == [{"id": 1, "v": 11}]


async def test_they_outlive_the_controller(three: Three) -> None:
    first = await three.controller()
    moment, cursor = await history(first)
    second = await successor(three, first)
    await run(session_of(second), "UPDATE t SET v = 12")
    assert await read_at(second, moment) == [(10,)]
    assert await changes_since(second, cursor) == [{"id": 1, "v": 11}, {"id": 1, "v": 12}]


async def test_what_an_earlier_controller_collected_is_not_guessed(three: Three) -> None:
    first = await three.controller()
    moment, cursor = await history(first)
    collectors = [node.services.leaders.garbage for node in three.nodes.values()]
    for garbage in collectors:
        garbage._retention_us = 0
    await until(lambda: any(garbage.collect() for garbage in collectors))
    await until(lambda: any(replica.machine.gc_threshold > cursor for replica in first.host.replicas))
    await assert_refused(await successor(three, first), moment, cursor, "72000")


async def test_a_definition_that_an_earlier_controller_changed_is_not_read_back(three: Three) -> None:
    first = await three.controller()
    moment, cursor = await history(first)
    await run(session_of(first), "ALTER TABLE t ADD w int")
    await assert_refused(await successor(three, first), moment, cursor, "0A000")
