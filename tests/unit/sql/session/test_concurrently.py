"""CREATE INDEX CONCURRENTLY: writers go on, and the index tells the truth in the end; a failure leaves it not valid."""

from __future__ import annotations

import asyncio
import random
from typing import Any

import pytest

from shardforge.errors import DatabaseError
from shardforge.node import Node
from shardforge.shard.leader.leader import Leader
from shardforge.sql.bulk import choice, jobs
from shardforge.sql.ddl.backfill import by_workers
from shardforge.sql.ddl.backfill.by_rows import row_writer
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.indexes import concurrently
from shardforge.sql.session.ddl.context import begin_ddl
from shardforge.sql.session.session import Session
from tests.beside_writers import described, indexes_agree, nothing_is_held, stored
from tests.fixtures import session_after
from tests.inprocess import failure, run, run_each, session_of
from tests.peers import until
from tests.written_files import written_files

ROWS = 600
VALUES = 7
TABLE = (
    "create table items (id int primary key, n int, code int)",
    f"insert into items select g, g % {VALUES}, g from generate_series(1, {ROWS}) g",
)
CREATE = "create index concurrently items_n on items (n)"
STATE = "select indisvalid from pg_index where indexrelid = 'items_n'::regclass"

session = session_after(*TABLE)


async def agree(session: Session, values: int = VALUES) -> None:
    """The index has what the table has."""
    for n in range(values):
        by_index = await run(session, f"select id from items where n = {n} order by id")
        by_table = await run(session, f"select id from items where n + 0 = {n} order by id")
        assert by_index == by_table


@pytest.fixture
def by_files(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Entries come as files, in runs of few rows; how many files each run was."""
    monkeypatch.setattr(choice, "DDL_ROWS", 1)
    monkeypatch.setattr("shardforge.sql.bulk.stored.BLOCK_ROWS", 50)
    monkeypatch.setattr(jobs, "RUN_BYTES", 3000)
    return written_files(monkeypatch, jobs.Copying)


@pytest.mark.parametrize("seed", range(6))
async def test_an_index_built_beside_writers_has_what_the_table_has(node: Node, session: Session, seed: int) -> None:
    await build_beside_writers(node, session, seed)


@pytest.mark.parametrize("seed", range(6))
async def test_an_index_made_of_files_beside_writers_has_it_too(
    node: Node, session: Session, by_files: list[int], seed: int
) -> None:
    assert node.instance is not None
    store = node.instance.store
    garbage = store.services.leaders.garbage
    garbage._retention_us = 0

    async def collect() -> None:
        while True:
            await asyncio.sleep(0)
            await store.membership.renew()
            garbage.collect()

    collecting = asyncio.create_task(collect())
    await build_beside_writers(node, session, seed)
    collecting.cancel()
    await indexes_agree(node, session, "items")
    await nothing_is_held(node)
    assert len(by_files) > 3


@pytest.mark.interpreted
async def test_a_run_waits_for_a_commit_on_the_last_row_of_the_run_before(
    node: Node, session: Session, by_files: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A reader of the rows behind that row finds it too."""
    table = await described(session, "items")
    decode = row_writer(Ddl(begin_ddl(session)), table).decode
    await session.rollback()
    fill_run, copies, propose, wait_for = (
        by_workers._fill_run,
        by_workers.engine_copies,
        Leader.propose,
        Leader.wait_for,
    )
    under_way, copying = asyncio.Event(), asyncio.Event()
    updates: list[asyncio.Task[object]] = []

    async def filled(*arguments: Any) -> bytes:
        end = await fill_run(*arguments)
        if not updates:
            [rows, *_] = await stored(node, table)
            last = decode(rows[end.removesuffix(b"\0")])[0]
            copying.clear()
            monkeypatch.setattr(Leader, "propose", held)
            updates.append(
                asyncio.create_task(run(session_of(node), f"update items set n = {VALUES} where id = {last}"))
            )
            await under_way.wait()
        return end

    def held(*arguments: Any) -> None:
        """The commit has its marks and its timestamp."""
        monkeypatch.setattr(Leader, "propose", propose)
        under_way.set()
        updates.append(asyncio.create_task(copying.wait()))
        updates[-1].add_done_callback(lambda _: propose(*arguments))

    async def copied(*arguments: Any) -> object:
        found = await copies(*arguments)
        copying.set()
        return found

    async def waited(*arguments: Any) -> bool:
        copying.set()
        return await wait_for(*arguments)

    monkeypatch.setattr(by_workers, "_fill_run", filled)
    monkeypatch.setattr(by_workers, "engine_copies", copied)
    monkeypatch.setattr(Leader, "wait_for", waited)
    await run(session, CREATE)
    await asyncio.gather(*updates)
    assert len(by_files) > 1
    await indexes_agree(node, session, "items")


@pytest.mark.parametrize("seed", range(6))
async def test_a_unique_index_made_of_files_has_each_key_once_or_is_not_valid(
    node: Node, session: Session, by_files: list[int], monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    """Writers give rows the codes of others, and now and then nobody has taken that back when the index is ready."""
    monkeypatch.setattr(by_workers, "ROWS_A_WORKER", 200)
    choice, over = random.Random(seed), asyncio.Event()

    async def write() -> None:
        writer = session_of(node)
        while not over.is_set():
            key, code = choice.randint(1, ROWS), choice.randint(1, ROWS)
            await run(writer, "begin")
            try:
                for sql in (
                    f"update items set code = {code + choice.choice((0, 0, ROWS * 2))} where id = {key}",
                    f"delete from items where id = {code}" if choice.random() < 0.1 else "select 1",
                    f"update items set code = {ROWS * 9 + key} where id = {key}",
                )[: choice.choice((2, 3, 3, 3, 3, 3, 3, 3))]:
                    await run(writer, sql)
                    await asyncio.sleep(0)
                await run(writer, "commit")
            except DatabaseError as error:
                assert error.sqlstate in ("40P01", "23505")  # noqa: PT017
                await run(writer, "rollback")
        await writer.close()

    writers = [asyncio.create_task(write()) for _ in range(2)]
    await asyncio.sleep(0)
    try:
        await run(session, "create unique index concurrently items_code on items (code)")
        built = True
    except DatabaseError as error:
        assert error.sqlstate == "23505"  # noqa: PT017
        built = False
    over.set()
    await asyncio.gather(*writers)
    assert by_files
    state = "select indisvalid from pg_index where indexrelid = 'items_code'::regclass"
    assert await run(session, state) == [(built,)]
    if built:
        assert await run(session, "select code + 0 from items group by 1 having count(*) > 1") == []
        await indexes_agree(node, session, "items")
    await nothing_is_held(node)


async def build_beside_writers(node: Node, session: Session, seed: int) -> None:
    choice = random.Random(seed)
    over = asyncio.Event()
    statements = 0

    async def write(number: int) -> None:
        nonlocal statements
        writer = session_of(node)
        while not over.is_set():
            key = choice.randint(1, ROWS + 200)
            sql = choice.choice(
                [
                    f"update items set n = {choice.randrange(VALUES)} where id = {key}",
                    f"delete from items where id = {key}",
                    f"insert into items values ({key}, {choice.randrange(VALUES)}, 0) on conflict do nothing",
                    f"update items set n = (n + 1) % {VALUES} where id % 97 = {key % 97}",
                ]
            )
            try:
                await run(writer, sql)
                statements += 1
            except DatabaseError as error:
                assert error.sqlstate == "40P01"  # noqa: PT017
            await asyncio.sleep(0)
        await writer.close()

    writers = [asyncio.create_task(write(number)) for number in range(3)]
    await asyncio.sleep(0)
    await run(session, CREATE)
    assert statements, "writers were not kept waiting"
    over.set()
    await asyncio.gather(*writers)
    assert await run(session, STATE) == [(True,)]
    assert "items_n" in str(await run(session, "explain select * from items where n = 3"))
    await agree(session)


async def test_writers_keep_up_what_is_not_read_yet(
    node: Node, session: Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    gate, reached = asyncio.Event(), asyncio.Event()
    fill = concurrently._fill_batch

    async def held(*arguments: object) -> list[bytes]:
        reached.set()
        await gate.wait()
        return await fill(*arguments)  # type: ignore[arg-type]

    monkeypatch.setattr(concurrently, "_fill_batch", held)
    other = session_of(node)
    building = asyncio.create_task(run(session, CREATE))
    await reached.wait()
    assert await run(other, STATE) == [(False,)]
    assert "items_n" not in str(await run(other, "explain select * from items where n = 3"))
    await run(other, "update items set n = 6 where id <= 300")
    await run(other, "delete from items where id between 100 and 200")
    await run(other, "insert into items values (5000, 6, 0)")
    assert not building.done()
    gate.set()
    await building
    await agree(other)
    assert await run(other, "select count(*) from items where n = 6 and id < 301") == [(199,)]


async def test_a_duplicate_among_files_is_told_too(session: Session, by_files: list[int]) -> None:
    await a_duplicate_is_told(session)
    assert by_files


async def test_a_duplicate_leaves_an_index_that_is_not_valid(session: Session) -> None:
    await a_duplicate_is_told(session)


async def a_duplicate_is_told(session: Session) -> None:
    await run(session, "update items set code = 1 where id in (7, 400)")
    error = await failure(session, "create unique index concurrently items_code on items (code)")
    assert error.sqlstate == "23505"
    assert error.message == 'could not create unique index "items_code"'
    assert error.detail == "Key (code)=(1) is duplicated."
    valid = "select indisvalid from pg_index where indexrelid = 'items_code'::regclass"
    assert await run(session, valid) == [(False,)]
    await run(session, "drop index items_code")
    await run(session, "delete from items where code = 1 and id <> 7")
    await run(session, "create unique index concurrently items_code on items (code)")
    assert await run(session, valid) == [(True,)]
    assert (await failure(session, "insert into items values (9002, 0, 1)")).sqlstate == "23505"


async def test_it_is_refused_where_something_came_before(session: Session) -> None:
    await run(session, "begin")
    error = await failure(session, CREATE)
    assert error.sqlstate == "25001"
    assert error.message == "CREATE INDEX CONCURRENTLY cannot run inside a transaction block"
    await run(session, "rollback")
    await run(session, CREATE)
    await run(session, "create index concurrently if not exists items_n on items (n)")
    assert (await failure(session, CREATE)).sqlstate == "42P07"


async def test_a_snapshot_from_before_does_not_read_it(node: Node, session: Session) -> None:
    reader = session_of(node)
    await run(reader, "begin isolation level repeatable read")
    expected = await run(reader, "select count(*) from items where n = 3")
    await run(session, CREATE)
    await run(session, "delete from items where n = 3")
    assert await run(reader, "select count(*) from items where n = 3") == expected
    await run(reader, "commit")
    assert await run(reader, "select count(*) from items where n = 3") == [(0,)]


async def test_a_statement_from_before_the_index_leaves_no_entry_behind(node: Node, session: Session) -> None:
    """The DELETE is planned without the index, and waits while another transaction changes its row."""
    holder, deleter = session_of(node), session_of(node)
    await run_each(holder, "begin", "select from items where id = 1 for update")
    deleting = asyncio.create_task(run(deleter, "delete from items where id = 1"))
    await until(lambda: bool(deleter.lock_owner.held))
    building = asyncio.create_task(run(session, CREATE))
    await until(lambda: session.lock_owner.waiting_for is not None)
    await run_each(holder, "update items set n = 5 where id = 1", "commit")
    await asyncio.gather(deleting, building)
    await indexes_agree(node, session, "items")


async def test_a_row_without_an_entry_does_not_take_that_of_another_row_along(
    node: Node, session: Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    other, fill = session_of(node), concurrently._fill_batch

    async def after_an_exchange(*arguments: Any) -> list[bytes]:
        monkeypatch.setattr(concurrently, "_fill_batch", fill)
        await run(other, "insert into items values (0, 0, 7)")
        await run(other, "delete from items where id = 7")
        return await fill(*arguments)

    monkeypatch.setattr(concurrently, "_fill_batch", after_an_exchange)
    await run(session, "create unique index concurrently on items (code)")
    await indexes_agree(node, session, "items")


async def test_a_batch_that_meets_a_locked_row_holds_no_other_row(node: Node, session: Session) -> None:
    holder, writer = session_of(node), session_of(node)
    await run_each(holder, "begin", "select from items where id = 100 for update")
    building = asyncio.create_task(run(session, CREATE))
    assert node.instance is not None
    leaders = node.instance.store.services.leaders.led.values()
    await until(lambda: any(leader.locks.waiting for leader in leaders))
    await run(writer, "set lock_timeout = 1")
    await run(writer, "update items set n = 1 where id < 100")
    await run(holder, "commit")
    await building
    await indexes_agree(node, session, "items")
