"""A commit of definitions is installed in one step, wherever the alarm would stop the statement that installs it."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.scheduler.yielding import may_wait, preemptible, wait_here
from shardforge.sql.catalog.sharing import readability
from tests.inprocess import run, running_node, session_of


@pytest.mark.parametrize("step", ["committed", "loaded"])
async def test_nobody_runs_while_definitions_are_half_installed(step: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Whoever saw the new position would skip the installation, and write rows without the entries of a new index."""
    original, order = getattr(readability, step), []

    def stopped_if_possible(*arguments):
        asyncio.get_running_loop().call_soon(order.append, "another")
        if may_wait():
            wait_here(asyncio.sleep(0))
        order.append("installer")
        return original(*arguments)

    async with running_node() as node:
        session = session_of(node)
        await run(session, "CREATE TABLE t (id int PRIMARY KEY, n int)")
        monkeypatch.setattr(readability, step, stopped_if_possible)
        await (
            run(session, "CREATE INDEX ON t (n)") if step == "committed" else preemptible(node.instance.catalog._load())
        )
    assert order == ["installer", "another"]
