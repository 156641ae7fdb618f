"""When the history of either cluster breaks, the standby says so, compares, and equals its primary again."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from random import Random
from typing import Any
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from shardforge.backup import creation, holds
from shardforge.backup.archive import Archive, Backup, moments
from shardforge.backup.local import LocalCluster
from shardforge.backup.merging import merge, remove_superseded
from shardforge.backup.schedule.record import iso
from shardforge.backup.standby import applying, comparison, history
from shardforge.backup.standby.history import Doubt
from shardforge.backup.standby.read_guard import guard_reads
from shardforge.backup.standby.record import locked_record, write_record
from shardforge.backup.state import State
from shardforge.errors import DatabaseError, NetworkError, StorageError
from shardforge.shard.oracle.timestamps import WINDOW_US
from shardforge.sim import truth
from shardforge.sim.clients import rows_of
from shardforge.sim.cluster import SimNode
from shardforge.sim.workloads.backups import memory_archive
from shardforge.sim.world import World
from shardforge.sql.catalog import purge
from shardforge.txn.coordinator import Transaction
from shardforge.txn.internal import transact
from tests.sim.mutation import mutated
from tests.sim.scenes import SceneClient, until
from tests.sim.standby.pair import PRIMARY, STANDBY, Pair, on_a_pair

pytestmark = pytest.mark.interpreted

SCHEMA = "CREATE TABLE t (id int PRIMARY KEY, email text UNIQUE); INSERT INTO t VALUES (1, 'a'), (2, 'b')"
LOST = "INSERT INTO t VALUES (3, 'c'); DELETE FROM t WHERE id = 1"
INSTEAD = "INSERT INTO t VALUES (4, 'c')"


async def followed(pair: Pair, script: str = SCHEMA) -> None:
    await pair.follow()
    await pair.pass_on(script)


async def assert_mended(pair: Pair, doubt: Doubt) -> None:
    """The standby has compared for that reason, and goes on by changes."""
    await pair.assert_equal()
    compared = pair.status["last_comparison"]
    await pair.pass_on("UPDATE t SET id = id + 100")
    await pair.assert_equal()
    assert compared["reason"] == doubt.value
    assert [pair.status[key] for key in ("state", "failing", "last_comparison")] == ["following", False, compared]


async def lose_rows(pair: Pair) -> None:
    """Leave a data shard as `recover` may find it: behind the meta shard, or ahead of it."""
    keys = await truth._stored_keys(pair.standby.instance)

    async def write(transaction: Transaction) -> None:
        transaction.put_all([*((key, None) for key in keys[::2]), (b"r\x00\x7f" + bytes(8), b"stray")], ())

    await transact(pair.standby.coordinator, write)


async def a_snapshot_is_put_back(pair: Pair) -> None:
    await followed(pair)
    snapshot = pair.snapshot(PRIMARY)
    await pair.pass_on(LOST)
    await pair.restart(PRIMARY, snapshot)
    await pair.pass_on(INSTEAD, take_over=True)
    await assert_mended(pair, Doubt.FORKED)


async def the_place_is_put_back_too(pair: Pair, *, merged: bool = False) -> None:
    """Nothing refuses the primary then, and its next backup is an ordinary one."""
    await followed(pair)
    snapshot, names = pair.snapshot(PRIMARY), await pair.archive.place.names()
    await pair.pass_on(LOST)
    await pair.archive.place.delete((await pair.archive.place.names()).keys() - names)
    await pair.until(lambda record: "is missing" in record.error)
    await pair.restart(PRIMARY, snapshot)
    await pair.follow(delay_seconds=3600)
    await pair.run(INSTEAD)
    for _ in range(16 if merged else 1):
        last = await pair.back_up()
    if merged:
        [last] = await merge(pair.archive)
        await remove_superseded(pair.archive, await pair.archive.survey(), [last])
    await pair.follow()
    await pair.until(lambda record: record.applied == last.until)
    await assert_mended(pair, Doubt.FORKED)


async def a_merge_hides_the_fork(pair: Pair) -> None:
    await the_place_is_put_back_too(pair, merged=True)


async def the_lost_backups_lack_their_base(pair: Pair) -> None:
    """Nothing refuses the primary then, although the standby's last backup is still at the place."""
    await followed(pair)
    snapshot = pair.snapshot(PRIMARY)
    base = await pair.back_up()
    await pair.pass_on(LOST)
    await pair.archive.remove(base.id)
    await pair.restart(PRIMARY, snapshot)
    await pair.pass_on(INSTEAD)
    await assert_mended(pair, Doubt.FORKED)


async def a_take_over_is_interrupted(pair: Pair) -> None:
    await followed(pair)
    snapshot, put = pair.snapshot(PRIMARY), pair.archive.place.put
    await pair.pass_on(LOST)
    await pair.restart(PRIMARY, snapshot)

    async def failing(name: str, data: bytes) -> None:
        if name.endswith("/manifest"):
            await pair.archive.remove(name.partition("/")[0])
            raise StorageError("the line is cut")
        await put(name, data)

    with patch.object(pair.archive.place, "put", failing), pytest.raises(StorageError, match="is cut"):
        await pair.back_up(take_over=True)
    await pair.pass_on(INSTEAD)
    await assert_mended(pair, Doubt.FORKED)


async def the_primary_is_recovered(pair: Pair) -> None:
    await followed(pair)
    snapshot = pair.snapshot(PRIMARY)
    await pair.pass_on(LOST)
    await pair.restart(PRIMARY, snapshot, recovered=True)
    await pair.pass_on(INSTEAD, take_over=True)
    await assert_mended(pair, Doubt.FORKED)


async def the_standby_is_recovered(pair: Pair) -> None:
    await followed(pair)
    await lose_rows(pair)
    await pair.restart(STANDBY, recovered=True)
    await pair.pass_on(INSTEAD)
    await assert_mended(pair, Doubt.RECOVERED)
    assert await truth.leftovers(pair.standby.instance) == [], "a copy of no table"


async def release_050_has_written_the_record(pair: Pair) -> None:
    async def drop_proof(transaction: Transaction) -> None:
        write_record(transaction, replace(await locked_record(transaction), witness=0, verified_as=""))

    await followed(pair)
    await lose_rows(pair)
    await transact(pair.standby.coordinator, drop_proof)
    await pair.until(lambda record: record.compared)
    await assert_mended(pair, Doubt.UPGRADED)


async def the_backups_move_to_another_place(pair: Pair) -> None:
    await followed(pair)
    pair.archive = memory_archive()
    pair.archive.header, pair.seen = replace(pair.archive.header, place="new"), pair.archive.place
    await pair.run(LOST)
    backup = await pair.back_up()
    await pair.roles.follow("/new", "", 0.0)
    await pair.until(lambda record: record.applied == backup.until)
    await assert_mended(pair, Doubt.GAP)


async def a_stranger_takes_the_place_over(pair: Pair) -> None:
    empty = pair.snapshot(PRIMARY)
    await followed(pair)
    await pair.restart(PRIMARY, empty, recovered=True)
    await pair.run("CREATE TABLE t AS SELECT 7 AS id")
    backup = await pair.back_up(take_over=True)
    await pair.until(lambda record: backup.cluster in record.error and "--resync" in record.error)
    with pytest.raises(DatabaseError, match="follows another destination"):
        await pair.roles.follow("/new", "", 0.0)
    assert await rows_of(pair.standby, "SELECT count(*) FROM t") == [(2,)]
    await pair.roles.follow("/place", "", 0.0, resync=True)
    await pair.until(lambda record: record.applied == backup.until)
    await assert_mended(pair, Doubt.ASKED)


async def rows_of_the_lost_history_have_landed(pair: Pair) -> None:
    await followed(pair)
    await pair.run("CREATE TABLE loaded AS SELECT generate_series(1, 300) n")
    snapshot = pair.snapshot(PRIMARY)
    with patch.object(applying.Applier, "_commit_step", side_effect=NetworkError("lost", "08006")):
        await pair.run("INSERT INTO loaded VALUES (0)")
        lost = await pair.back_up()
        await pair.until(lambda record: record.position)
        await pair.archive.remove(lost.id)
        await pair.restart(PRIMARY, snapshot)
    backup = await pair.back_up()
    await pair.until(lambda record: record.applied == backup.until)
    await assert_mended(pair, Doubt.FORKED)


async def a_table_comes_back_that_waits_for_the_purge(pair: Pair) -> None:
    await followed(pair)
    snapshot = pair.snapshot(PRIMARY)
    await pair.standby.instance.store.protected_timestamps.begin("a backup of the standby", 45)
    await pair.run("DROP TABLE t")
    await pair.pass_on_the_purge()
    await pair.restart(PRIMARY, snapshot)
    await pair.pass_on(INSTEAD, take_over=True)
    await truth.leftovers(pair.standby.instance)
    await assert_mended(pair, Doubt.FORKED)


async def a_later_table_gets_the_number_of_a_lost_one(pair: Pair) -> None:
    await followed(pair)
    snapshot = pair.snapshot(PRIMARY)
    await pair.restart(PRIMARY)  # so both histories begin the same batch of oids
    await pair.pass_on("CREATE TABLE lost AS SELECT generate_series(1, 9) n")
    await pair.restart(PRIMARY, snapshot)
    with patch.object(purge, "PAUSE_SECONDS", 5):
        await pair.pass_on(INSTEAD, take_over=True)
        await pair.pass_on("CREATE TABLE later AS SELECT 1 AS n")
    await truth.leftovers(pair.standby.instance)
    await assert_mended(pair, Doubt.FORKED)


async def start_a_copy(pair: Pair) -> Any:
    """Start a second primary from a snapshot of the first one's disk, and return a session there."""
    copy = SimNode(World(3), 1, 1)
    copy.disk = pair.snapshot(PRIMARY)
    pair.nodes.append(copy)
    copy.start()
    await until(lambda: copy.serves)
    await asyncio.sleep(2 * WINDOW_US / 1e6)  # the clock passes the timestamps that its start has skipped
    return copy.session()


@asynccontextmanager
async def under_way(pair: Pair, session: Any, **options: Any) -> AsyncIterator[asyncio.Task[Backup]]:
    """Begin a backup that stands still before its first file, and finish it at the end of the block."""
    shared, has_begun, goes_on = pair.archive, asyncio.Event(), asyncio.Event()
    archive = Archive(shared.place, shared.header, shared.codec, shared.run, shared.token, shared.process)
    cluster = LocalCluster(session.instance)
    read = cluster.read

    async def waiting(*arguments: Any) -> Any:
        has_begun.set()
        await goes_on.wait()
        return await read(*arguments)

    with patch.object(cluster, "read", waiting):
        making = asyncio.create_task(creation.create(cluster, archive, keep_seconds=600.0, in_series=True, **options))
        await has_begun.wait()
        yield making
        goes_on.set()
        await making


async def back_up_at_once(pair: Pair, later: Any) -> None:
    """The primary and the cluster of the session `later` make backups that overlap. The standby meets each in turn."""
    first, second = under_way(pair, pair.first), under_way(pair, later)
    made = await first.__aenter__()
    await asyncio.sleep(0.1)
    async with second as overlapping:
        await first.__aexit__(None, None, None)
        await pair.until(lambda record: record.applied == made.result().until)
    await pair.until(lambda record: record.applied == overlapping.result().until)


async def two_copies_back_up_at_once(pair: Pair) -> None:
    await followed(pair)
    copy = await start_a_copy(pair)
    await pair.run(LOST)
    await copy.execute(INSTEAD)
    await back_up_at_once(pair, copy)
    with pytest.raises(DatabaseError, match="a copy of its disks"):
        await pair.back_up()
    pair.first = copy
    await assert_mended(pair, Doubt.FORKED)


QUICK = [a_snapshot_is_put_back, the_standby_is_recovered]
SLOW = [
    two_copies_back_up_at_once,
    the_place_is_put_back_too,
    a_merge_hides_the_fork,
    the_lost_backups_lack_their_base,
    a_take_over_is_interrupted,
    the_primary_is_recovered,
    release_050_has_written_the_record,
    the_backups_move_to_another_place,
    a_stranger_takes_the_place_over,
    rows_of_the_lost_history_have_landed,
    a_table_comes_back_that_waits_for_the_purge,
    a_later_table_gets_the_number_of_a_lost_one,
]


@pytest.mark.parametrize("scene", [*QUICK, *(pytest.param(scene, marks=pytest.mark.slow) for scene in SLOW)])
def test_a_standby_mends_itself(scene: Any) -> None:
    on_a_pair(scene)()


@pytest.mark.slow
@pytest.mark.mutant
@pytest.mark.parametrize(
    ("scene", "function", "old", "new"),
    [
        (a_snapshot_is_put_back, history.continues, "witness = record.witness", "return True"),
        (a_merge_hides_the_fork, history.includes, "not backup.ends", "True"),
        (the_standby_is_recovered, history.own_doubt, "Doubt.RECOVERED", "None"),
        (the_standby_is_recovered, comparison.differences, "going.key(key) is None", "keys.key(key)"),
        (a_table_comes_back_that_waits_for_the_purge, applying.Applier._compare, "await self._wait_for_purge()", ""),
        (a_later_table_gets_the_number_of_a_lost_one, applying.Applier.apply, "Stage.PURGING", "None"),
    ],
)
def test_a_build_that_mixes_two_histories_is_noticed(scene: Any, function: Any, old: str, new: str) -> None:
    with mutated(function, old, new), pytest.raises(AssertionError, match="a copy of"):
        on_a_pair(scene)()


async def a_recovered_standby_is_read(pair: Pair) -> None:
    await followed(pair, f"{SCHEMA}; SELECT lo_from_bytea(77, 'large')")
    await lose_rows(pair)
    reads = ("SELECT count(*) FROM t", "SELECT email FROM t WHERE id = 1", "SELECT lo_get(77)", "COPY t TO STDOUT")
    with patch.object(pair.archive.place, "part", side_effect=StorageError("archived", "42501")):
        await pair.restart(STANDBY, recovered=True)
        client = pair.nodes[STANDBY].connect()
        await client.log_in()
        await client.execute("SELECT pg_is_in_recovery(), count(*) FROM pg_class")
        for statement in reads:
            assert await SceneClient(client).outcome(statement) == "57P03", "rows were read before the comparison"
        with pytest.raises(DatabaseError, match="has not compared"):
            await creation.create(LocalCluster(pair.standby.instance), memory_archive(), keep_seconds=60.0)
        await client.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        await client.execute("SELECT 1")
        earlier_us = pair.standby.instance.clock.wall_us()
        await asyncio.sleep(1)
    await pair.run(INSTEAD)
    backup = await pair.back_up(full=True)
    await pair.until(lambda record: record.applied == backup.until)
    await pair.assert_same(*reads[:3])
    assert await SceneClient(client).outcome(reads[1]) == "57P03", "an open transaction read uncompared rows"
    await client.execute("ROLLBACK")
    await client.execute(f"SET shardforge.as_of_system_time = '{iso(earlier_us)}'")
    for statement in reads:
        assert await SceneClient(client).outcome(statement) == "57P03", "time travel read uncompared rows"
    await asyncio.sleep(2)
    await client.execute("SET shardforge.as_of_system_time = '-1s'")
    await client.execute(reads[0])


def test_a_recovered_standby_refuses_reads_until_it_has_compared() -> None:
    on_a_pair(a_recovered_standby_is_read)()


async def a_recovered_standby_is_promoted(pair: Pair) -> None:
    await followed(pair)
    await lose_rows(pair)
    await asyncio.sleep(1)
    earlier = f"SET shardforge.as_of_system_time = '{iso(pair.standby.instance.clock.wall_us())}'"
    await pair.restart(STANDBY, recovered=True)
    await pair.until(lambda record: bool(record.compared))
    await pair.promote()
    for case in ("in the same process", "after a restart"):
        client = pair.nodes[STANDBY].connect()
        await client.log_in()
        await client.execute("SELECT count(*) FROM t")
        await client.execute(earlier)
        assert await SceneClient(client).outcome("SELECT count(*) FROM t") == "57P03", case
        await pair.restart(STANDBY)


def test_a_promoted_cluster_refuses_the_past_before_its_comparison() -> None:
    on_a_pair(a_recovered_standby_is_promoted)()


@pytest.mark.mutant
def test_a_build_whose_recovered_standby_answers_is_noticed() -> None:
    with mutated(guard_reads, "= _check_rows", "= None"), pytest.raises(AssertionError, match="before the comparison"):
        on_a_pair(a_recovered_standby_is_read)()


@pytest.mark.slow
@on_a_pair
async def test_a_recovered_standby_fails_and_is_not_promoted_until_it_has_compared(pair: Pair) -> None:
    await followed(pair)
    await pair.follow(delay_seconds=3600)
    await lose_rows(pair)
    with patch.object(pair.archive.place, "part", side_effect=StorageError("archived", "42501")):
        await pair.restart(STANDBY, recovered=True)
        assert (pair.status["state"], "was recovered" in pair.status["error"]) == ("comparing", True)
        with pytest.raises(DatabaseError, match="is not promoted"):
            await pair.promote(pair.status["moment_us"])
    await pair.promote()
    await pair.assert_equal()


@pytest.mark.slow
@partial(on_a_pair, standbys=2)
async def test_an_oid_names_another_table_at_each_node_and_for_no_older_snapshot(pair: Pair) -> None:
    await followed(pair)
    snapshot, oid = pair.snapshot(PRIMARY), "SELECT 'u'::regclass::int"
    await pair.restart(PRIMARY)
    await pair.pass_on("CREATE TABLE u (a text PRIMARY KEY) WITH (shard_key = 'a'); INSERT INTO u VALUES ('x')")
    before, readers = await rows_of(pair.first, oid), [node.session() for node in pair.nodes[STANDBY:]]
    for reader in readers:
        await reader.execute("TABLE u")
        await reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        await reader.execute("TABLE t")
    await pair.restart(PRIMARY, snapshot)
    await pair.pass_on("CREATE TABLE u (n int PRIMARY KEY, m int); INSERT INTO u VALUES (1, 2)", take_over=True)
    assert await rows_of(pair.first, oid) == before
    for reader in readers:
        with pytest.raises(DatabaseError) as refused:
            await reader.execute("TABLE u")
        assert refused.value.sqlstate == "40001"
        await reader.execute("ROLLBACK")
        assert await rows_of(reader, "TABLE u") == [(1, 2)]
    assert await truth.leftovers(pair.standby.instance) == []


@pytest.mark.slow
@on_a_pair
async def test_a_session_does_not_become_the_role_that_has_its_oid_in_another_history(pair: Pair) -> None:
    await followed(pair)
    snapshot = pair.snapshot(PRIMARY)
    await pair.restart(PRIMARY)
    await pair.pass_on("CREATE ROLE clerk LOGIN")
    oid, clerk = await rows_of(pair.first, "SELECT 'clerk'::regrole::int"), pair.nodes[STANDBY].connect()
    await clerk.log_in(user="clerk", database="shardforge")
    await pair.restart(PRIMARY, snapshot)
    await pair.pass_on("CREATE ROLE chief SUPERUSER", take_over=True)
    assert await rows_of(pair.standby, "SELECT 'chief'::regrole::int") == oid
    with pytest.raises(DatabaseError):
        await clerk.execute("TABLE t")


@pytest.mark.slow
@pytest.mark.parametrize("full", [False, True])
def test_no_backup_of_a_lost_history_is_resumed(full: bool) -> None:
    async def scene(pair: Pair) -> None:
        await followed(pair)
        snapshot = pair.snapshot(PRIMARY)
        await pair.run(LOST)
        with patch.object(creation, "_complete", side_effect=StorageError("cut")), pytest.raises(StorageError):
            await pair.back_up(full=full)
        [lost] = await pair.archive.unfinished()
        await pair.restart(PRIMARY, snapshot)
        with patch.object(creation, "FULL_SECONDS", 0):
            newest = await pair.back_up(in_series=True)
        await creation.finish_full(LocalCluster(pair.first.instance), pair.archive, newest)
        assert lost not in [backup.id for backup in await pair.archive.backups()]
        await pair.pass_on(INSTEAD)
        await pair.assert_equal()

    on_a_pair(scene)()


@pytest.mark.slow
@on_a_pair
async def test_a_promotion_to_a_moment_before_the_break_keeps_the_commits_that_the_primary_has_lost(pair: Pair) -> None:
    await followed(pair)
    await pair.follow(delay_seconds=3600)
    snapshot = pair.snapshot(PRIMARY)
    await pair.run(LOST)
    last = await pair.back_up()
    await asyncio.sleep(1)
    moment_us = await pair.moment()
    await pair.restart(PRIMARY, snapshot)
    await pair.back_up(take_over=True)
    with pytest.raises(DatabaseError, match="have no recovery point"):
        await pair.roles.promote(moment_us)
    assert await pair.roles.promote(last.time_us) == (last.time_us, "")
    assert await rows_of(pair.standby, "SELECT id FROM t ORDER BY id") == [(2,), (3,)]


@pytest.mark.slow
@on_a_pair
async def test_backups_of_one_cluster_that_overlap_lead_to_no_comparison(pair: Pair) -> None:
    await followed(pair)
    await pair.run(LOST)
    await back_up_at_once(pair, pair.first)
    await pair.pass_on("DELETE FROM t WHERE id = 2")
    await pair.assert_equal()
    assert not (await pair.until(bool)).compared


@pytest.mark.slow
@on_a_pair
async def test_no_backup_continues_the_full_backup_of_a_copy(pair: Pair) -> None:
    await pair.run(SCHEMA)
    await pair.back_up()
    copy = await start_a_copy(pair)
    await pair.run(LOST)
    await copy.execute(INSTEAD)
    first = under_way(pair, pair.first)
    with patch.object(creation, "FULL_SECONDS", 0):
        made = await first.__aenter__()
    await asyncio.sleep(0.1)
    async with under_way(pair, copy):
        await first.__aexit__(None, None, None)
        await pair.archive.survey()
        assert await creation.finish_full(LocalCluster(pair.first.instance), pair.archive, made.result())
    pair.first = copy
    await pair.back_up()
    await followed(pair, "SELECT 1")
    await pair.assert_equal()


@pytest.mark.slow
@on_a_pair
async def test_no_backup_continues_that_of_a_copy_after_a_lost_manifest(pair: Pair) -> None:
    await pair.run(SCHEMA)
    await pair.back_up()
    copy = await start_a_copy(pair)
    await pair.run(LOST)
    await copy.execute(INSTEAD)
    first = under_way(pair, pair.first)
    await first.__aenter__()
    await asyncio.sleep(0.1)
    with patch.object(holds, "keep_for_next", wraps=holds.keep_for_next) as keeping:
        async with under_way(pair, copy) as lost:
            await first.__aexit__(None, None, None)
            keeping.side_effect = lambda *_: None
    await pair.archive.remove(lost.result().id)
    pair.first = copy
    await followed(pair, "SELECT 1")
    await pair.assert_equal()


@pytest.mark.parametrize("recovered", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_a_take_over_brings_no_moment_before_it(recovered: bool) -> None:
    async def scene(pair: Pair) -> None:
        await pair.run(SCHEMA)
        first = await pair.back_up()
        snapshot = pair.snapshot(PRIMARY)
        await pair.run(LOST)
        last = await pair.back_up()
        moment = await pair.first.coordinator.oracle.next()
        await pair.restart(PRIMARY, snapshot, recovered=recovered)
        take_over, later = await pair.back_up(take_over=True), await pair.back_up()
        with pytest.raises(DatabaseError, match="have no recovery point"):
            await State.find(pair.archive, moment)
        assert list(moments(await pair.archive.backups())) == [
            (first.until, last.until),
            (take_over.until, later.until),
        ]
        assert later.base == take_over.id
        await pair.archive.remove(last.id)
        with pytest.raises(DatabaseError, match="have no recovery point"):
            await State.find(pair.archive, last.until)

    on_a_pair(scene)()


CHANGES = (
    "INSERT INTO t VALUES (#, 'm#')",
    "DELETE FROM t WHERE id % 3 = # % 3",
    "ALTER TABLE t ADD COLUMN c# int DEFAULT #; UPDATE t SET email = email || 'x'",
    "CREATE INDEX ON t (email, id)",
    "TRUNCATE t",
    "DROP TABLE IF EXISTS u; CREATE TABLE u AS SELECT generate_series(#, # + 150) n",
    "CREATE TABLE s# (id serial PRIMARY KEY) WITH (shard_key = 'id'); INSERT INTO s# DEFAULT VALUES",
    "CREATE TYPE e# AS ENUM ('v#'); CREATE TABLE of_e# AS SELECT 'v#'::e#",
)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_a_standby_follows_through_random_breaks_of_both_histories(seed: int) -> None:
    random = Random(seed)

    async def scene(pair: Pair) -> None:
        await followed(pair)
        snapshots = [pair.snapshot(side) for side in (PRIMARY, STANDBY)]
        for number in range(10, 26):
            side, chance = random.choice((PRIMARY, STANDBY)), random.random()
            if is_broken := chance < 0.5:
                await pair.restart(side, snapshots[side], recovered=chance < 0.2)
            await pair.run(random.choice(CHANGES).replace("#", str(number)))
            await pair.back_up(take_over=is_broken and side == PRIMARY)
            await asyncio.sleep(random.uniform(0, 1.5))  # the next break may meet a comparison
            if chance < 0.2 or chance > 0.8:
                snapshots[side] = pair.snapshot(side)
            if number % 4 == 0:
                await pair.pass_on("SELECT 1")
                await pair.assert_equal()
        await pair.promote()
        assert await truth.leftovers(pair.standby.instance) == []
        await pair.assert_equal()

    on_a_pair(scene)()
