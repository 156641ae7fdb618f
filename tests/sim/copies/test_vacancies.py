"""A row is found in a tenant that earlier scans have found vacant, however it arrives and wherever it is read."""

from __future__ import annotations

import asyncio
from itertools import product
from pathlib import Path

import pytest

from shardforge.encoding.colocated_indexes import ColocatedIndex
from shardforge.encoding.keys import colocated_boundary, hash16_of
from shardforge.shard.calls.commits import Finish
from shardforge.shard.copies.mirror import Mirror
from shardforge.shard.locks.pending import PendingCommit
from shardforge.shard.replica.machine import StateMachine
from shardforge.sim.network import RAFT
from shardforge.sql.bulk import choice
from shardforge.sql.types import oids
from shardforge.storage.gaps import Gaps
from shardforge.storage.index_changes import ChangeSearch
from tests.sim.copies.stage import ADD, SNAPSHOT, Stage, play
from tests.sim.mutation import mutated
from tests.sim.scenes import SceneClient, until

pytestmark = [pytest.mark.interpreted, pytest.mark.costly]

COLUMNS = "(tenant int, id int, PRIMARY KEY (tenant, id)) WITH (shard_key = 'tenant')"
POLL = "SELECT tenant FROM outbox"
LEADER, FOLLOWER, LEADER_MIRROR, FOLLOWER_MIRROR = NODES = 1, 2, 4, 5
TENANTS = range(1, 31)
BY_HASH = sorted(TENANTS, key=lambda tenant: hash16_of((tenant,), (oids.INT4,)))
MIDDLE = colocated_boundary(0x8000)


async def pollers(s: Stage) -> list[SceneClient]:
    """Clients whose replicas know that the outbox is vacant in all tenants."""
    await s.writer.run(f"CREATE TABLE task {COLUMNS}", f"CREATE TABLE outbox {COLUMNS}")
    await s.writer.run(f"INSERT INTO task SELECT generate_series(1, {TENANTS[-1]}), 1")
    clients = [await s.cluster.session(LEADER), *[await s.reader(node) for node in NODES[1:]]]
    await all_see(clients, [])
    return clients


async def all_see(clients: list[SceneClient], tenants: range | list[int]) -> None:
    """Poll at once, and again when no commit is pending, so that each client reads its own copy."""
    for pause in 0, 0.3:
        await asyncio.sleep(pause)
        for client in clients:
            assert sorted(tenant for (tenant,) in await client.rows(POLL)) == list(tenants)


async def rows_come_and_go(s: Stage) -> None:
    clients = await pollers(s)
    await s.writer.run("BEGIN", "INSERT INTO outbox VALUES (7, 1)")
    assert await s.writer.rows(POLL) == [(7,)]
    await s.writer.run("COMMIT")
    await all_see(clients, [7])
    for node in LEADER_MIRROR, FOLLOWER_MIRROR:
        s.copy_at(node).catch_up()
    await all_see(clients, [7])
    earlier = [await s.cluster.session(node) for node in NODES]
    for client in earlier:
        await client.run(SNAPSHOT, "SELECT * FROM t")
    await s.writer.run("DELETE FROM outbox")
    await all_see(clients, [])
    await all_see(earlier, [7])


async def rows_come_as_a_file(s: Stage) -> None:
    clients = await pollers(s)
    await s.writer.driver.copy_in("COPY outbox FROM STDIN", [b"%d\t1\n" % tenant for tenant in TENANTS])
    await all_see(clients, TENANTS)


async def rows_come_as_intents_and_with_a_merge(s: Stage) -> None:
    clients = await pollers(s)
    await s.cluster.split(1, MIDDLE)
    await all_see(clients, [])
    unfinished = s.cluster.hold(Finish, count=None)
    writer = await s.cluster.session(3)
    outermost = sorted([BY_HASH[0], BY_HASH[-1]])
    await writer.run(f"INSERT INTO outbox SELECT unnest(ARRAY{outermost}), 1")
    await unfinished.caught()
    reading = asyncio.create_task(all_see(clients, outermost))
    await asyncio.sleep(0.05)
    unfinished.release()
    await reading
    await until(lambda: not any(one.pending.commits for one in s.cluster[1].services.leaders.led.values()))
    await s.cluster[1].begin(s.cluster[1].controller.merging.merge(1))
    await all_see(clients, outermost)


async def rows_come_with_a_snapshot(s: Stage) -> None:
    clients = await pollers(s)
    machine = s.cluster[FOLLOWER].host.find(1).machine
    lagging = s.cluster.hold(RAFT, to=FOLLOWER, count=None)
    await s.writer.run("INSERT INTO outbox VALUES (7, 1)")
    engine = machine.engine
    for _ in range(150):
        await s.writer.run(ADD)
    lagging.drop()
    await until(lambda: machine.engine is not engine, 3)
    await s.cluster.lead(1, FOLLOWER)
    await all_see([clients[0], await s.cluster.session(FOLLOWER)], [7])


async def serializable_scans_meet_writers(s: Stage) -> None:
    """A scan of the outbox conflicts with the outbox's writers only, whether their commits are applied or pending."""
    clients = await pollers(s)
    await s.cluster.split(1, MIDDLE)
    writer = await s.cluster.session(3)
    first, *_, last = BY_HASH
    for row, (client, table, is_pending) in enumerate(product(clients[:3], ("task", "outbox"), (False, True)), 2):
        await client.run("BEGIN ISOLATION LEVEL SERIALIZABLE", POLL, f"INSERT INTO task VALUES (1, -{row})")
        unfinished = s.cluster.hold(Finish, count=None) if is_pending else None
        anchored = f"INSERT INTO task VALUES ({first}, {row}), ({first}, {100 + row})"  # the larger part is no intent
        await writer.run("BEGIN", anchored, f"INSERT INTO {table} VALUES ({last}, {row})", "COMMIT")
        await asyncio.sleep(0.1)
        assert await client.outcome("COMMIT") == ("ok" if table == "task" else "40001")
        if unfinished is not None:
            unfinished.release()
        await writer.run("DELETE FROM outbox")
        await asyncio.sleep(0.3)


def test_a_serializable_scan_conflicts_with_its_own_table_only() -> None:
    play(serializable_scans_meet_writers)


@pytest.mark.mutant
@pytest.mark.parametrize(
    "mistake",
    [
        (ChangeSearch._advance, "self.found = True", "pass"),
        (PendingCommit.touches, "if bound is None:\n                    break", "bound = bound or end"),
        (ColocatedIndex.onward, "numbers == self.numbers", "True"),
    ],
    ids=["misses a version", "misses an intent", "counts others"],
)
def test_a_wrong_search_for_changes_is_noticed(mistake) -> None:
    with mutated(*mistake), pytest.raises(AssertionError) as noticed:
        play(serializable_scans_meet_writers)
    assert noticed.traceback[-1].path == Path(__file__), "a client notices it"


MERGED = "absorbed keys\n            self.gaps.clear()"
LINKED = "have no rows\n            self.cache.clear()\n            self.gaps.clear()"
SCENES = {
    "a commit": (rows_come_and_go, (Gaps.wrote, "self.vacancies.wrote(writes)", "pass")),
    "a mirror": (rows_come_and_go, (Mirror.catch_up, 'self.gaps.wrote([(key, b"") for key in changed])', "pass")),
    "a file": (rows_come_as_a_file, (StateMachine._written, LINKED, "\n            self.cache.clear()")),
    "a merge": (rows_come_as_intents_and_with_a_merge, (StateMachine._written, MERGED, "")),
    "a snapshot": (rows_come_with_a_snapshot, (StateMachine.forget_engine, "self.gaps.clear()", "pass")),
}


@pytest.fixture(autouse=True)
def few_rows_go_as_files(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(choice, "COPY_BYTES", 50)


@pytest.mark.parametrize("scene", dict.fromkeys(scene for scene, _ in SCENES.values()))
def test_every_reader_finds_the_rows(scene) -> None:
    play(scene)


@pytest.mark.mutant
@pytest.mark.parametrize("name", SCENES)
def test_a_vacancy_that_outlasts_a_new_row_is_noticed(name: str) -> None:
    scene, mistake = SCENES[name]
    with mutated(*mistake), pytest.raises(AssertionError) as noticed:
        play(scene)
    assert noticed.traceback[-1].path == Path(__file__), "a client notices it"
