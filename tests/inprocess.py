"""A node inside the test process, over the memory engine, and sessions on it: SQL without sockets."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from shardforge.config import Config
from shardforge.errors import DatabaseError
from shardforge.node import Node
from shardforge.scheduler.yielding import preemptible, run_preemptible
from shardforge.shard.leader.watches import Watcher
from shardforge.sql.session.preparing.scripts import statements
from shardforge.sql.session.session import Session
from shardforge.sql.session.settings.parameters import PARAMETERS
from shardforge.sql.types.registry import format_type, output_function
from shardforge.txn.coordinator import Coordinator

MEMORY = replace(
    Config(),
    cluster=replace(Config().cluster, bind_address="127.0.0.1:0"),
    storage=replace(Config().storage, engine="memory"),
    sql=replace(Config().sql, auto_analyze=False),  # plans would depend on when it comes
)


def hashed(shards: int) -> Config:
    """The configuration of a node whose tables lie in all its shards."""
    return replace(MEMORY, sharding=replace(MEMORY.sharding, strategy="hash", initial_shard_count=shards))


def on_disk(directory: Path, config: Config = MEMORY) -> Config:
    """A configuration with RocksDB in a directory."""
    cluster = replace(config.cluster, data_directory=str(directory))
    return replace(config, cluster=cluster, storage=replace(config.storage, engine="rocksdb"))


@asynccontextmanager
async def running_node(config: Config = MEMORY) -> AsyncIterator[Node]:
    """A running node; stopped at the end."""
    node = Node(config)
    await node.start()
    try:
        yield node
    finally:
        await node.stop()


def session_of(node: Node, *, database: str = "shardforge") -> Session:
    """A new session of the superuser."""
    assert node.instance is not None, "running"
    return Session(node.instance, user="shardforge", database=database)


def turn_fast_paths_off(monkeypatch: pytest.MonkeyPatch, value: str = "on") -> None:
    """Change the default of `shardforge.fast_paths_off` in this process."""
    name = "shardforge.fast_paths_off"
    monkeypatch.setitem(PARAMETERS, name, replace(PARAMETERS[name], default=value))


def open_feeds(coordinator: Coordinator) -> list[Watcher]:
    """The watchers of commits in this process."""
    assert coordinator.watches is not None, "a member"
    return list(coordinator.watches.watchers.values())


async def run(session: Session, sql: str, params: tuple[Any, ...] = ()) -> list[tuple[Any, ...]]:
    """The rows of a statement, as Python values."""
    rows, _ = await session.execute(sql, params)
    return [tuple(row) for row in rows]


async def run_each(session: Session, *statements: str) -> None:
    """Run statements one after another."""
    for sql in statements:
        await run(session, sql)


async def run_prepared(session: Session, prepared: Any, params: Any = ()) -> tuple[list[Any], str]:
    """The rows and the tag of a prepared statement, run on a stack as a server runs it."""
    return await preemptible(session.fetch_all(await preemptible(session.run(prepared, params))))


async def run_script(session: Session, text: str) -> None:
    """Run the statements of a text as a simple query does."""
    async for prepared in statements(session, text):
        await run_prepared(session, prepared)
    await session.finish_implicit()


async def failure(session: Session, sql: str) -> DatabaseError:
    """What a statement that has to fail fails with."""
    with pytest.raises(DatabaseError) as caught:
        await run(session, sql)
    return caught.value


async def answer(session: Session, sql: str) -> object:
    """The rows of a statement, or its SQLSTATE."""
    try:
        return await run(session, sql)
    except DatabaseError as error:
        return error.sqlstate


async def run_text(session: Session, sql: str) -> tuple[list[list[str | None]], list[str]]:
    """The rows of a statement as PostgreSQL's text, and its columns' types."""
    session.begin_statement(sql)
    try:
        prepared = await run_preemptible(session.prepare, sql)
        assert prepared is not None, "a statement"
        outcome = await preemptible(session.run(prepared))
        rows, _ = await preemptible(session.fetch_all(outcome))
        await session.finish_implicit()
    except DatabaseError as error:
        cause = await session.cause_of(error)
        await session.fail()
        raise cause from None
    columns = outcome.columns or ()
    outputs = [output_function(column.type, session.settings) for column in columns]
    text = [[None if v is None else out(v) for v, out in zip(row, outputs, strict=True)] for row in rows]
    return text, [format_type(column.type, None) for column in columns]
