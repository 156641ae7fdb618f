"""The fixtures that many asynchronous tests share. A file may define its own under the same names."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Iterator
from typing import Any

import pytest

from shardforge.config import Config
from shardforge.node import Node
from shardforge.server.failed_logins import FailedLogins
from shardforge.sql.session.session import Session
from tests.asynchronous import async_fixture
from tests.audit_lines import Trail
from tests.inprocess import run_each, running_node, session_of
from tests.pairs import pair
from tests.stores import LoneStore, running_store
from tests.three_nodes import running_three


def node_with(config: Config) -> Any:
    """A fixture that gives a node of this configuration."""
    return async_fixture(lambda: running_node(config))


def session_after(*statements: str) -> Any:
    """A fixture that gives a new session on `node`, once it has run the statements."""

    @async_fixture
    async def prepared(node: Node) -> Session:
        session = session_of(node)
        await run_each(session, *statements)
        return session

    return prepared


node = async_fixture(running_node)
session, other, one, two = (session_after() for _ in range(4))
both = async_fixture(pair)
three = async_fixture(running_three)


@async_fixture
async def store() -> AsyncIterator[LoneStore]:
    """A store without SQL; afterwards nothing may be left behind."""
    async with running_store() as store:
        async with asyncio.timeout(5):
            yield store
        await store.drain()
        figures = store.metrics()
        for name in ("locks_held", "locks_waiting", "snapshots_active", "transactions_active"):
            assert figures[name] == 0, name


@pytest.fixture
def unthrottled(monkeypatch: pytest.MonkeyPatch) -> None:
    """Failed logins delay no others."""
    monkeypatch.setattr(FailedLogins, "pause", lambda *_: 0.0)


@pytest.fixture
def trail() -> Iterator[Trail]:
    """The audit log during a test."""
    found, log = Trail(), logging.getLogger("shardforge.audit")
    log.addHandler(found)
    yield found
    log.removeHandler(found)
