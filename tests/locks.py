"""Waiting until a statement is seen to be blocked by a lock, so that no test has to guess how long that takes."""

from __future__ import annotations

import asyncio
from typing import Any

from shardforge.sql.session.session import Session
from tests.inprocess import run
from tests.peers import until


async def until_blocked(session: Session, statement: asyncio.Task[Any]) -> None:
    """Return when a task that was just created waits for a table, row or advisory lock. Fail if it ends instead."""
    waits = session.instance.store.coordinator.waits
    before = len(waits)
    await until(lambda: statement.done() or len(waits) > before or session.lock_owner.waiting_for is not None)
    assert not statement.done(), "the statement did not wait for a lock"


async def begin_waiting(session: Session, sql: str) -> asyncio.Task[Any]:
    """Start a statement, and return its task when it waits for a lock."""
    task = asyncio.create_task(run(session, sql))
    await until_blocked(session, task)
    return task
