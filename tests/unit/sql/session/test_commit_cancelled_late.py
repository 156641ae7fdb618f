"""A cancellation behind the decision to commit does not say that nothing was done: the client would repeat it."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.errors import TransactionError
from shardforge.sql.session.transaction import commit as undecided
from tests.inprocess import run, running_node, session_of


async def cancelled_commit(node, heard):
    """A COMMIT that was cancelled while it waited for other nodes to hear of its DDL."""
    session = session_of(node)
    for statement in ("BEGIN", "CREATE TABLE t (id int PRIMARY KEY)", "INSERT INTO t VALUES (1)"):
        await run(session, statement)
    publisher, published = node.instance.catalog.publisher, asyncio.Event()
    committed = publisher.committed

    def slowly(*arguments, **options):
        committed(*arguments, **options)
        published.set()
        return asyncio.create_task(heard.wait())

    publisher.committed = slowly
    commit = asyncio.create_task(session.commit())
    await published.wait()
    commit.cancel()
    return commit


async def test_it_is_answered_when_the_other_nodes_have_heard(node):
    heard = asyncio.Event()
    commit = await cancelled_commit(node, heard)
    heard.set()
    assert await commit
    assert await run(session_of(node), "SELECT id FROM t") == [(1,)]


@pytest.mark.interpreted
async def test_where_they_take_long_the_outcome_is_said_to_be_unknown(monkeypatch):
    monkeypatch.setattr(undecided, "DECISION_SECONDS", 0.01)
    async with running_node() as node:
        commit = await cancelled_commit(node, asyncio.Event())
        with pytest.raises(TransactionError) as told:
            await commit
        assert told.value.sqlstate == "40003"
