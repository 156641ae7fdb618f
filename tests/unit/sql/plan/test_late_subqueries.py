"""Where the subqueries of a joined view's select list are computed."""

from __future__ import annotations

from collections.abc import AsyncIterator

from shardforge.node import Node
from tests.asynchronous import async_fixture
from tests.inprocess import run, run_text, running_node, session_of


@async_fixture
async def node() -> AsyncIterator[Node]:
    async with running_node() as node:
        session = session_of(node)
        await run(session, "CREATE TABLE t (id int PRIMARY KEY, parent int)")
        await run(session, "CREATE VIEW v AS SELECT id, (SELECT count(*) FROM t c WHERE c.parent = t.id) AS n FROM t")
        yield node


async def plan_of(node: Node, query: str) -> list[str]:
    rows, _ = await run_text(session_of(node), f"EXPLAIN {query}")
    return [str(line) for (line,) in rows]


async def test_a_subquery_is_computed_for_the_rows_that_the_join_leaves(node: Node) -> None:
    plan = await plan_of(node, "SELECT v.n FROM v JOIN t ON t.id = v.id OR t.parent = v.id")
    assert _line_of(plan, "Apply") < _line_of(plan, "Join")


async def test_a_subquery_that_the_join_compares_is_computed_before(node: Node) -> None:
    plan = await plan_of(node, "SELECT v.n FROM v JOIN t ON t.id = v.n")
    assert _line_of(plan, "Join") < _line_of(plan, "Apply")


def _line_of(plan: list[str], operator: str) -> int:
    return next(number for number, line in enumerate(plan) if operator in line)


async def test_a_subquery_that_nobody_looks_at_is_not_computed(node: Node) -> None:
    assert not any("Apply" in line for line in await plan_of(node, "SELECT count(*) FROM v"))
    assert any("Apply" in line for line in await plan_of(node, "SELECT max(n) FROM v"))


async def test_a_subquery_is_computed_for_the_first_rows_only(node: Node) -> None:
    plan = await plan_of(node, "SELECT v.n FROM v ORDER BY -id LIMIT 5")
    assert _line_of(plan, "Apply") < _line_of(plan, "Limit")
    plan = await plan_of(node, "SELECT v.n FROM v ORDER BY n LIMIT 5")
    assert _line_of(plan, "Limit") < _line_of(plan, "Apply")
