"""History by pages: a state, then what changed since, also after old versions were collected."""

from __future__ import annotations

import random
from dataclasses import replace

import pytest

from shardforge.errors import QueryError
from shardforge.ids import INFINITY, Timestamp
from shardforge.node import Node
from shardforge.shard.calls.stored import ReadPortion
from shardforge.shard.leader.sweep import collection
from shardforge.shard.state.command import Collect
from shardforge.storage import mvcc
from shardforge.storage.engine import Engine
from shardforge.txn.feeds import history
from shardforge.txn.feeds.history import Wanted
from shardforge.txn.store import Store
from tests.asynchronous import async_fixture
from tests.fixtures import node_with
from tests.inprocess import MEMORY, hashed, run, session_of
from tests.peers import until

ROWS = 300
State = dict[bytes, bytes]


node = node_with(replace(hashed(3), storage=replace(MEMORY.storage, gc_retention_sec=0)))
"""It collects at once what no hold keeps."""


@async_fixture
async def store(node: Node) -> Store:
    return node.instance.store


async def read(store: Store, state: State, wanted: Wanted) -> int:
    """Bring a state up to date, page by page; how many versions that took."""
    cursor, total = b"", 0
    while True:
        page = await store.history.page(wanted, cursor, 2000)
        for engine_key, value in reversed(page.pairs):
            key = mvcc.key_of(engine_key)
            if engine_key[-1] & 1:
                state[key] = value
            else:
                state.pop(key, None)
        total += len(page.pairs)
        cursor = page.cursor
        if not cursor:
            return total


def stored(store: Store, timestamp: Timestamp) -> State:
    found: State = {}
    for leader in store.services.leaders.led.values():
        span = leader.descriptor.span
        versions = mvcc.scan(leader.machine.engine, span.start, span.end, timestamp)
        found.update((key, value) for key, _, value in versions)
    return found


async def learned(store: Store) -> None:
    """The leaders know the present horizon."""
    await store.oracle.next()
    await store.membership.renew()


async def collected(store: Store) -> None:
    """Everything that can go has gone."""
    await until(lambda: not any(leader.pending.commits for leader in store.services.leaders.led.values()))
    await learned(store)
    for leader in store.services.leaders.led.values():
        await store.services.leaders.garbage.sweep(leader)
        await leader.ordered(Collect(()))


@pytest.mark.parametrize("every_change", [False, True])
async def test_changes_bring_an_older_state_up_to_date(node: Node, store: Store, every_change: bool) -> None:
    chance = random.Random(7)
    session = session_of(node)
    await run(session, "CREATE TABLE t (id int PRIMARY KEY, v int, UNIQUE (v, id))")
    await run(session, f"INSERT INTO t SELECT i, i FROM generate_series(1, {ROWS}) i")
    state: State = {}
    before = await store.protected_timestamps.begin("now", 60)
    assert await read(store, state, Wanted(Timestamp(0), before, before)) == len(state)
    assert state == stored(store, before)
    for _ in range(4):
        if not every_change:
            await store.protected_timestamps.keep("last", before, 60, versions=False)
            await store.protected_timestamps.release("now")
        for _ in range(60):
            row = chance.randrange(ROWS)
            match chance.randrange(3):
                case 0:
                    await run(session, f"DELETE FROM t WHERE id = {row}")
                case 1:
                    await run(session, f"INSERT INTO t VALUES ({row}, 0) ON CONFLICT DO NOTHING")
                case _:
                    await run(session, f"UPDATE t SET v = v + 1 WHERE id = {row}")
        await collected(store)
        now = await store.protected_timestamps.begin("next", 60)
        await run(session, "UPDATE t SET v = v - 1 WHERE id % 10 = 1")
        await collected(store)
        changes = await read(store, state, Wanted(before, before if every_change else now, now))
        assert 0 < changes < 500
        assert state == stored(store, now)
        await store.protected_timestamps.keep("now", now, 60, versions=True)
        await store.protected_timestamps.release("next")
        before = now


async def test_a_state_comes_with_every_change_since(node: Node, store: Store) -> None:
    session = session_of(node)
    await run(session, "CREATE TABLE t (id int PRIMARY KEY, v int)")
    await run(session, "INSERT INTO t SELECT i, 0 FROM generate_series(1, 100) i")
    await run(session, "UPDATE t SET v = 1")
    since = await store.protected_timestamps.begin("all", 60)
    moments = []
    for number in range(2, 6):
        await run(session, f"UPDATE t SET v = {number} WHERE id % {number} = 0")
        await run(session, f"DELETE FROM t WHERE id % 10 = {number}")
        moments.append(await store.coordinator.oracle.next())
    await collected(store)
    pairs, cursor = [], b"k"
    while cursor:
        page = await store.history.page(Wanted(Timestamp(0), since, moments[-1]), cursor, 500)
        pairs += page.pairs
        cursor = page.cursor
    assert pairs == sorted(pairs)
    for moment in (since, *moments):
        newest = mvcc.newest_pairs(pairs, 0, moment)
        assert {mvcc.key_of(key): value for key, value in newest} == stored(store, moment)


async def test_a_page_comes_in_time_where_the_notes_leave_out_nothing(
    node: Node, store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(history, "LOOK_BYTES", 5000)
    monkeypatch.setattr(history, "PAIRS_A_TURN", 100)
    session = session_of(node)
    await run(session, "CREATE TABLE t (id int PRIMARY KEY, v text)")
    await run(session, "INSERT INTO t SELECT i, repeat('x', 100) FROM generate_series(1, 1000) i")
    before = await store.protected_timestamps.begin("a", 60)
    await run(session, "UPDATE t SET v = 'y' WHERE id = 999")
    now = await store.protected_timestamps.begin("b", 60)
    monkeypatch.setattr(type(store.history), "_call", lambda _, start, end, __: ReadPortion(start, end, 100))
    found, cursor, pages = 0, b"k", 0
    while cursor:
        page = await store.history.page(Wanted(before, now, now), cursor, 1 << 20)
        found, cursor, pages = found + len(page.pairs), page.cursor, pages + 1
    assert pages > 5
    assert found >= 1


async def test_remembered_deletions_come_in_pages(node: Node, store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(history, "PAIRS_A_TURN", 10)

    def versions(engine: Engine) -> list[bytes]:
        return list(engine.keys(b"v", b"w"))

    session = session_of(node)
    await run(session, "CREATE TABLE t (id int PRIMARY KEY)")
    await run(session, "INSERT INTO t SELECT generate_series(1, 100)")
    before = await store.protected_timestamps.begin("a", 60)
    await run(session, "DELETE FROM t WHERE id % 30 <> 0")
    now = await store.protected_timestamps.begin("b", 60)
    wanted = Wanted(before, now, now)
    whole = (await store.history.page(wanted, b"", 1 << 20)).pairs
    for replica in node.host.live:  # as the collector does it
        engine = replica.machine.engine
        deleted = {mvcc.key_of(key): mvcc.deletion_record_write(key, before) for key in reversed(versions(engine))}
        engine.write([(key, None) for key in versions(engine) if deleted[mvcc.key_of(key)]])
        engine.write(list(filter(None, deleted.values())))
    found, cursor = [], b"k"
    while cursor:
        page = await store.history.page(wanted, cursor, 1)
        assert len(page.pairs) <= 20
        found, cursor = found + page.pairs, page.cursor
    assert found == whole
    assert len(found) >= 97


async def test_what_is_not_kept_is_refused(node: Node, store: Store) -> None:
    now = await store.protected_timestamps.begin("a", 60)
    await store.protected_timestamps.release("a")
    with pytest.raises(QueryError, match="no longer retained"):
        await store.history.page(Wanted(Timestamp(0), now, now), b"", 1000)
    with pytest.raises(QueryError, match="no longer retained"):
        await store.protected_timestamps.keep("a", now, 60, versions=True)


async def test_remembered_deletions_go_when_no_backup_asks_for_them(node: Node, store: Store) -> None:
    session = session_of(node)
    await run(session, "CREATE TABLE t (id int PRIMARY KEY)")
    await run(session, f"INSERT INTO t SELECT generate_series(1, {ROWS})")
    now = await store.protected_timestamps.begin("a", 60)
    await store.protected_timestamps.keep("a", now, 60, versions=False)
    await run(session, "DELETE FROM t")
    await collected(store)

    def remembered() -> int:
        engines = [leader.machine.engine for leader in store.services.leaders.led.values()]
        return sum(len(list(engine.scan(*mvcc.deletions_span(b"", b"\xff")))) for engine in engines)

    assert remembered() == ROWS
    assert not [key for key in stored(store, INFINITY) if key[:1] == b"h"]
    await store.protected_timestamps.release("a")
    await learned(store)
    for leader in store.services.leaders.led.values():
        await store.services.leaders.garbage.forget_deletions(leader)
        await leader.ordered(Collect(()))
    assert remembered() == 0


@pytest.mark.parametrize("is_deferred", [True, False])
async def test_a_deletion_record_that_is_renewed_during_its_removal_stays(store: Store, is_deferred: bool) -> None:
    leader = next(iter(store.services.leaders.led.values()))
    key = leader.descriptor.span.start + b"row"
    await leader.ordered(Collect([mvcc.put_version(key, Timestamp(2), None)[0]], Timestamp(0), Timestamp(1)))
    await learned(store)
    later = Timestamp(await store.oracle.next() + 10**9)
    renewal = Collect([mvcc.put_version(key, later, None)[0]], Timestamp(0), Timestamp(1))
    (leader.defer if is_deferred else leader.propose)(renewal, lambda _: None)
    await store.services.leaders.garbage.forget_deletions(leader)
    await leader.ordered(Collect(()))
    assert [mvcc.time_of(*pair) for pair in leader.engine.scan(*mvcc.deletions_span(key, b"\xff"))] == [later]


@pytest.mark.parametrize("share_an_entry", [True, False])
async def test_a_late_command_does_not_make_a_deletion_record_older(store: Store, share_an_entry: bool) -> None:
    leader = next(iter(store.services.leaders.led.values()))
    key = leader.descriptor.span.start + b"row"
    older, newer = (mvcc.put_version(key, Timestamp(time), None)[0] for time in (2, 3))
    leader.defer(collection(leader, [newer, older], Timestamp(0), Timestamp(1)), lambda _: None)
    if not share_an_entry:
        await leader.ordered(Collect(()))
    await leader.ordered(collection(leader, [older], Timestamp(0), Timestamp(1)))
    assert [mvcc.time_of(*pair) for pair in leader.engine.scan(*mvcc.deletions_span(key, b"\xff"))] == [3]
