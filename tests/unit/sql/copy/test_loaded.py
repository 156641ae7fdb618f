"""COPY of many rows into a table that others use: they come as files when it commits, all or none."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from shardforge.config import Config
from shardforge.errors import DatabaseError
from shardforge.node.node import Node
from shardforge.shard.leader import endings
from shardforge.sql.bulk import choice, encoding
from shardforge.sql.copy import bulk
from shardforge.sql.session.session import Session
from shardforge.txn import commit
from shardforge.txn.bulk import loaded
from tests.inprocess import MEMORY, failure, run, running_node, session_of
from tests.unit.sql.bulk.test_copy import copied, copying
from tests.written_files import written_files

SCHEMA = (
    "CREATE TABLE town (name text PRIMARY KEY)",
    "INSERT INTO town SELECT 'town ' || g FROM generate_series(0, 9) g",
    "CREATE TABLE t (id int PRIMARY KEY, name text UNIQUE, town text REFERENCES town, part int CHECK (part < 1000))",
    "CREATE INDEX by_town ON t (town)",
    "CREATE INDEX ON t (lower(name))",
    "INSERT INTO t SELECT -g, 'old ' || g, 'town 1', g FROM generate_series(1, 50) g",
)
COMMAND = "COPY t FROM STDIN"
ROWS = 600
LINES = [f"{n}\tName {n}\ttown {n % 10}\t{n % 90}\n" for n in range(1, ROWS + 1)]
EVERYTHING = (
    "SELECT * FROM t ORDER BY id",
    "SELECT count(*) FROM t WHERE lower(name) = 'name 77'",
    "SELECT id FROM t WHERE name = 'Name 500'",
    "SELECT count(*) FROM t WHERE town = 'town 3'",
)


@pytest.fixture(autouse=True)
def files(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Lines go to a worker in small blocks, and runs are small; how many files each COPY was."""
    monkeypatch.setattr(choice, "COPY_BYTES", 1000)
    monkeypatch.setattr(bulk, "BLOCK_BYTES", 2000)
    monkeypatch.setattr(encoding, "PORTION_ROWS", 20)
    monkeypatch.setattr(encoding, "RUN_BYTES", 10_000)
    return written_files(monkeypatch, encoding.Encode)


@asynccontextmanager
async def node_with_rows(config: Config = MEMORY) -> AsyncIterator[tuple[Node, Session]]:
    async with running_node(config) as node:
        session = session_of(node)
        for statement in SCHEMA:
            await run(session, statement)
        yield node, session


async def outcome(data: str, command: str = COMMAND) -> Any:
    """What a COPY says, and what is stored afterwards."""
    async with node_with_rows() as (_, session):
        try:
            said: Any = await copied(session, command, data)
        except DatabaseError as error:
            said = error.sqlstate, error.message, error.detail, error.context, error.constraint
        return said, [await run(session, query) for query in EVERYTHING]


async def feed(copy: Any) -> None:
    for at in range(0, ROWS, 30):
        await copy.feed("".join(LINES[at : at + 30]).encode())


def with_line(line: str, at: int = 400) -> str:
    return "".join([*LINES[:at], line + "\n", *LINES[at:]])


@pytest.mark.parametrize(
    "data",
    [
        "".join(LINES),
        with_line("1000\ta\\\\b\ttown 2\t\\N"),  # somebody else reads that block
        with_line("1000\tx\ttown 2\t 7"),
        with_line("-7\tx\ttown 2\t7"),  # there before
        with_line("7\tx\ttown 2\t7"),  # twice in the files
        with_line("1000\tName 300\ttown 2\t7"),
        with_line("1000\told 3\ttown 2\t7"),
        with_line("1000\tx\tno town\t7"),
        with_line("1000\tx\ttown 2\t5000"),
        with_line("1000\tx\ttown 2\tseven"),
    ],
)
def test_rows_that_come_as_files_are_those_that_go_one_by_one(
    data: str, files: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    found = asyncio.run(outcome(data))
    assert bool(files) == (found[0] in ("COPY 600", "COPY 601"))
    files.clear()
    monkeypatch.setattr(bulk, "_is_unread", lambda *_: False)
    assert found == asyncio.run(outcome(data))
    assert not files


async def test_others_see_all_rows_or_none_and_write_their_own_meanwhile(files: list[int]) -> None:
    async with node_with_rows() as (node, session):
        other, waiting = session_of(node), session_of(node)
        count = "SELECT count(*) FROM t"
        async with copying(session, COMMAND) as copy:
            await feed(copy)
            await run(other, "UPDATE t SET part = 5 WHERE id = -3")
            await run(other, "INSERT INTO t VALUES (5000, 'mine', 'town 1', 1)")
            blocked = asyncio.create_task(failure(waiting, "INSERT INTO t VALUES (9, 'ninth', 'town 1', 1)"))
            assert await run(other, count) == [(51,)]
            assert not blocked.done()
            ending = asyncio.create_task(copy.finish())
            seen = {(await run(other, count))[0][0]}
            while not ending.done():
                seen.add((await run(other, count))[0][0])
                await asyncio.sleep(0)  # a read that need not wait lets nobody run
            assert seen <= {51, 651}
            assert (await blocked).sqlstate == "23505"
            assert await run(other, count) == [(651,)]
        assert len(files) == 1
        await run(session, "DELETE FROM t WHERE id < 300")
        await run(session, "UPDATE t SET name = 'new ' || id")
        assert await run(session, "SELECT count(*), min(name) FROM t") == [(302, "new 300")]


async def test_a_copy_that_is_given_up_leaves_nothing(files: list[int]) -> None:
    async with node_with_rows() as (node, session):
        async with copying(session, COMMAND) as copy:
            await feed(copy)
        await session.fail()
        other = session_of(node)
        await run(other, "INSERT INTO t VALUES (9, 'Name 9', 'town 1', 1)")
        assert await run(other, "SELECT count(*) FROM t") == [(51,)]
        assert not files


@pytest.mark.parametrize("before", ["BEGIN", "BEGIN ISOLATION LEVEL SERIALIZABLE"])
async def test_a_transaction_reads_the_rows_that_it_has_copied(before: str, files: list[int]) -> None:
    async with node_with_rows() as (_, session):
        await run(session, before)
        await copied(session, COMMAND, "".join(LINES))
        assert await run(session, "SELECT count(*) FROM t") == [(650,)]
        await run(session, "ROLLBACK")
        assert await run(session, "SELECT count(*) FROM t") == [(50,)]
        assert not files


@pytest.mark.interpreted
async def test_nobody_waits_while_files_are_made(files: list[int], monkeypatch: pytest.MonkeyPatch) -> None:
    staging, going_on = asyncio.Event(), asyncio.Event()
    stage = commit.stage

    async def held(*arguments: Any) -> bool:
        staging.set()
        await going_on.wait()
        return await stage(*arguments)

    monkeypatch.setattr(commit, "stage", held)
    monkeypatch.setattr(loaded, "AHEAD_MIN_US", loaded.AHEAD_MAX_US)
    async with node_with_rows() as (node, session):
        other = session_of(node)
        async with copying(session, COMMAND) as copy:
            await feed(copy)
            ending = asyncio.create_task(copy.finish())
            await staging.wait()
            assert await run(other, "SELECT count(*), sum(part) FROM t") == [(50, 1275)]
            assert await run(other, "SELECT count(*) FROM t WHERE town = 'town 3'") == [(0,)]
            await run(other, "UPDATE t SET part = 0 WHERE town = 'town 1' AND id > -11")
            assert await run(other, "SELECT id FROM t WHERE part = 0 ORDER BY id LIMIT 1") == [(-10,)]
            assert not ending.done()
            going_on.set()
            assert await ending == "COPY 600"
        assert await run(other, "SELECT count(*) FROM t") == [(650,)]
        assert files


@pytest.mark.interpreted
async def test_no_client_is_told_before_its_rows_are_there(monkeypatch: pytest.MonkeyPatch) -> None:
    linking, going_on = asyncio.Event(), asyncio.Event()
    link = endings._end_pending

    async def held(*arguments: Any) -> None:
        linking.set()
        await going_on.wait()
        await link(*arguments)

    monkeypatch.setattr(endings, "_end_pending", held)
    monkeypatch.setattr(loaded, "AHEAD_MIN_US", loaded.AHEAD_MAX_US)
    config = replace(MEMORY, replication=replace(MEMORY.replication, async_replication=True))
    async with node_with_rows(config) as (node, session), copying(session, COMMAND) as copy:
        await feed(copy)
        ending = asyncio.create_task(copy.finish())
        await linking.wait()
        assert await run(session_of(node), "SELECT count(*) FROM t") == [(50,)]
        assert not ending.done()
        going_on.set()
        assert await ending == "COPY 600"
        assert await run(session_of(node), "SELECT count(*) FROM t") == [(650,)]


def left(node: Node) -> int:
    """Intents, and pieces of files."""
    assert node.instance is not None, "running"
    engines = [replica.machine.engine for replica in node.instance.store.host.replicas]
    return sum(1 for engine in engines for kind in (b"i", b"f") for _ in engine.scan(kind, kind + b"\xff"))


@pytest.mark.interpreted
@pytest.mark.parametrize("decided", [True, False])
async def test_the_next_start_ends_what_a_crash_left_half_done(
    decided: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = replace(
        MEMORY,
        storage=Config().storage,
        cluster=replace(MEMORY.cluster, data_directory=str(tmp_path / "data")),
        sharding=replace(MEMORY.sharding, strategy="hash", initial_shard_count=3),
    )
    reached, going_on = asyncio.Event(), asyncio.Event()
    owner, name = (endings, "_end_pending") if decided else (commit, "stage")
    step = getattr(owner, name)

    async def held(*arguments: Any) -> Any:
        staged = None if decided else await step(*arguments)
        reached.set()
        await going_on.wait()
        return await step(*arguments) if decided else staged

    async with node_with_rows(config) as (node, session):
        monkeypatch.setattr(owner, name, held)
        task = asyncio.create_task(copied(session, COMMAND, "".join(LINES)))
        await reached.wait()
        assert left(node)
        # A crash at this moment leaves this. A thread may rename the draft of the cluster key meanwhile.
        shutil.copytree(tmp_path / "data", tmp_path / "crashed", ignore=shutil.ignore_patterns("*.draft"))
        going_on.set()
        assert await task == "COPY 600"
    config = replace(config, cluster=replace(config.cluster, data_directory=str(tmp_path / "crashed")))
    async with running_node(config) as node:
        session = session_of(node)
        rows = 650 if decided else 50
        assert await run(session, "SELECT count(*) FROM t") == [(rows,)]
        assert await run(session, "SELECT count(*) FROM t WHERE id = 333") == [(int(decided),)]
        async with asyncio.timeout(20):
            while left(node):  # noqa: ASYNC110 - a condition over several shards
                await asyncio.sleep(0.01)
        assert await run(session, "SELECT count(*) FROM t") == [(rows,)]
