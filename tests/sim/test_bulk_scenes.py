"""Loads, index builds, sizes, backups and restores at a follower and at a node without replicas, as leaders change."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace

import pytest

from shardforge.backup import local, recovery
from shardforge.backup.by_workers import READ_PAGE
from shardforge.backup.cluster import Page
from shardforge.backup.creation import create
from shardforge.backup.local import LocalCluster
from shardforge.backup.plan import Selection
from shardforge.errors import DatabaseError, StorageError
from shardforge.ids import INFINITY
from shardforge.shard.calls.commits import Decide, Finish, Order, Prewrite, Settle, Stream, UndoPrewrite
from shardforge.shard.calls.reads import Close, IntentsIn
from shardforge.shard.calls.stored import Measure, ReadPortion
from shardforge.shard.state.command import Commit, Ingest, Piece, PrepareFile
from shardforge.sim.workloads.backups import memory_archive
from shardforge.sql.bulk import checking, choice, encoding, jobs, sources
from shardforge.sql.copy import bulk
from shardforge.sql.ddl.backfill import by_rows, by_workers, checks
from shardforge.sql.session.session import Session
from shardforge.txn.bulk import loaded, pieces
from shardforge.txn.feeds import history
from tests.asynchronous import given_by
from tests.sim.scenes import Cluster, Held, run_scene, until
from tests.unit.sql.bulk.test_copy import copied
from tests.written_files import written_files

LEADER, FOLLOWER, BARE = 2, 3, 4
"""The nodes: the first leads shard 1, and the last has no replica. Node 1 leads the other shards."""
ROWS = 120
LINES = "".join(f"{row}\t{-row}\n" for row in range(1, ROWS + 1))
FILL = f"INSERT INTO t SELECT g, -g FROM generate_series(1, {ROWS}) g"
BACK = Selection("shardforge", "t", "back")


@pytest.fixture(autouse=True)
def small(monkeypatch: pytest.MonkeyPatch) -> None:
    """Few rows go by workers, and take several pages and pieces."""
    monkeypatch.setattr(choice, "COPY_BYTES", 50)
    monkeypatch.setattr(bulk, "BLOCK_BYTES", 300)
    monkeypatch.setattr(encoding, "RUN_BYTES", 1500)
    monkeypatch.setattr(choice, "DDL_ROWS", 10)
    monkeypatch.setattr(by_workers, "FETCH_BYTES", 2000)
    monkeypatch.setattr(sources, "PAGE_PAIRS", 7)
    monkeypatch.setattr(pieces, "PIECE_BYTES", 500)
    monkeypatch.setattr(recovery, "BLOCKS_BYTES", 500)
    monkeypatch.setattr(history, "PAIRS_A_TURN", 10)
    monkeypatch.setattr(local, "PAGE_BYTES", 300)


def slow(*kinds: type) -> list:
    return [pytest.param(kind, marks=pytest.mark.slow) for kind in kinds]


def on_four_nodes(test: Callable[[Cluster], Awaitable[None]]) -> None:
    async def scene(cluster: Cluster) -> None:
        await cluster.lead(1, LEADER)
        await (await cluster.session(1)).run("CREATE TABLE t (id int PRIMARY KEY, n int)")
        await test(cluster)

    run_scene(
        scene, nodes=4, configure=lambda config: replace(config, sql=replace(config.sql, transaction_stream_size=1))
    )


def held_at(cluster: Cluster, kind: type, *, answers: bool = False, count: int = 1) -> Held:
    """Hold the next calls of a kind to the leader of shard 1, or those that order a command of that kind."""

    def wanted(parcel) -> bool:
        return isinstance(parcel.call.command if isinstance(parcel.call, Order) else parcel.call, kind)

    return cluster.hold(object, sender=BARE, to=LEADER, answers=answers, count=count, when=wanted)


async def crash_at(cluster: Cluster, held: Held) -> None:
    await held.caught()
    assert cluster[BARE].host.find(1) is None
    await cluster.crash(LEADER)
    held.drop()


def copy(cluster: Cluster) -> asyncio.Task[str]:
    return cluster[BARE].begin(copied(cluster.direct(BARE), "COPY t FROM STDIN", LINES, 60))


def stored(cluster: Cluster, kinds: bytes) -> int:
    """How many pairs of some kinds the follower has in the data shards."""
    engines = [replica.machine.engine for replica in cluster[FOLLOWER].host.replicas if replica.id]
    return sum(len(list(engine.keys(bytes([kind]), bytes([kind + 1])))) for engine in engines for kind in kinds)


async def check_rows(cluster: Cluster, table: str = "t") -> None:
    """All rows are there, and no intent and no piece of a file stays."""
    found = await (await cluster.session(FOLLOWER)).rows(f"SELECT id, n FROM {table} WHERE id > 0 ORDER BY id")
    assert found == [(row, -row) for row in range(1, ROWS + 1)]
    await until(lambda: not stored(cluster, b"if"))


@pytest.mark.parametrize("kind", [Prewrite, Piece, *slow(Stream, UndoPrewrite, PrepareFile, Finish)])
@given_by(on_four_nodes)
async def test_a_copy_beside_other_rows_outlives_a_leader(cluster: Cluster, *, kind: type) -> None:
    await (await cluster.session(1)).run("INSERT INTO t VALUES (0, 0)")
    held, copying = held_at(cluster, kind, answers=kind is not Finish), copy(cluster)
    await crash_at(cluster, held)
    assert await copying == f"COPY {ROWS}"
    await check_rows(cluster)
    assert stored(cluster, b"v") == ROWS + 1


@given_by(on_four_nodes)
async def test_late_pieces_stay_out_of_the_files_of_the_next_attempt(cluster: Cluster) -> None:
    await (await cluster.session(1)).run("INSERT INTO t VALUES (0, 0)")
    late, copying = held_at(cluster, Piece), copy(cluster)
    await late.caught()
    await cluster.lead(2, FOLLOWER)
    decision = cluster.hold(Decide, sender=BARE)
    late.time_out()
    await decision.caught()
    late.release()
    await asyncio.sleep(0.1)
    decision.release()
    assert await copying == f"COPY {ROWS}"
    await check_rows(cluster)
    engines = [cluster[FOLLOWER].host.find(shard).machine.engine for shard in (1, 2)]
    assert len({key[-8:] for engine in engines for key in engine.keys(b"v", b"w")}) == 2, "the INSERT and the COPY"


@given_by(on_four_nodes)
async def test_a_statement_whose_worker_fails_leaves_nothing_and_can_be_repeated(cluster: Cluster) -> None:
    session, workers, failures = cluster.direct(BARE), cluster[BARE].instance.workers, set()

    async def repeat(statement: Callable[[], Awaitable[object]]) -> None:
        for share in (1, 0.5, 0.3, 0.2, 0.1, 0.05, 0):
            cluster.world.weather.worker_faults = share
            try:
                await statement()
                return
            except StorageError as error:
                failures.add(error.sqlstate)
                assert not workers._count

    await repeat(lambda: copy(cluster))
    for change in ("ADD UNIQUE (n)", "ALTER n TYPE bigint", "ADD CHECK (n < 0)"):
        await repeat(lambda change=change: cluster[BARE].begin(session.execute(f"ALTER TABLE t {change}")))
    assert {"58000"} < failures <= {"53100", "58000", "58030"}
    await check_rows(cluster)


@given_by(on_four_nodes)
async def test_a_copy_whose_node_is_lost_leaves_nothing(cluster: Cluster) -> None:
    client = await cluster.session(1)
    await client.run("INSERT INTO t VALUES (0, 0)")
    held, _ = cluster.hold(Decide, sender=BARE), copy(cluster)
    await held.caught()
    await cluster.restart(BARE)
    await client.run(FILL)
    await check_rows(cluster)


@given_by(on_four_nodes)
async def test_a_file_is_linked_once_however_often_its_calls_come(cluster: Cluster) -> None:
    late, answer, copying = held_at(cluster, Piece), held_at(cluster, Ingest, answers=True), copy(cluster)
    leader = cluster[LEADER].services.leaders.led[1]
    await late.caught()
    late.time_out()
    await answer.caught()
    late.release()
    answer.drop()
    assert await copying == f"COPY {ROWS}"
    assert not leader.over
    await check_rows(cluster)


@pytest.mark.parametrize("kind", [Stream, *slow(IntentsIn, Prewrite)])
@given_by(on_four_nodes)
async def test_a_large_transaction_outlives_a_leader(cluster: Cluster, *, kind: type) -> None:
    client, held = await cluster.session(BARE), held_at(cluster, kind, answers=True)
    more = "INSERT INTO t SELECT -g, 0 FROM generate_series(1, 1100) g"
    work = client.start("BEGIN", FILL.replace("-g", "g"), more, "UPDATE t SET n = -n WHERE n > 0", "COMMIT")
    await crash_at(cluster, held)
    assert await work == "ok"
    await check_rows(cluster)


@pytest.mark.parametrize("how", ["", "CONCURRENTLY"])
@pytest.mark.parametrize("kind", [None, ReadPortion, *slow(Close, Ingest)])
@given_by(on_four_nodes)
async def test_an_index_is_built_from_files(
    cluster: Cluster, *, how: str, kind: type | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A follower fetches nothing, and a node without the shards outlives a leader."""
    client, files = await cluster.session(BARE if kind else FOLLOWER), written_files(monkeypatch, jobs.Copying)
    await client.run(FILL.replace("-g", "g"), "UPDATE t SET n = -n")
    held = held_at(cluster, kind) if kind else cluster.hold(ReadPortion, count=None)
    build = client.start(f"CREATE UNIQUE INDEX {how} ON t (n)")
    if kind:
        await crash_at(cluster, held)
    assert await build == "ok"
    assert files
    await client.run("SET enable_seqscan = off")
    found = await client.rows(f"SELECT id FROM t WHERE n IN ({', '.join(map(str, range(-ROWS, ROWS)))}) ORDER BY id")
    assert found == [(row,) for row in range(1, ROWS + 1)]
    await check_rows(cluster)


async def validated_beside_a_writer(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """How VALIDATE ends at a node without replicas: with a parent missing, and while a writer removes a family."""
    monkeypatch.setattr(checks, "TARGET_ROWS_MIN", 1)
    monkeypatch.setattr(by_rows, "ROWS_A_TURN", 1)  # else the node's own first batch has the dangling row
    client, writer = await cluster.session(BARE), await cluster.session(1)
    await writer.run(
        FILL,
        "CREATE TABLE parent AS SELECT n FROM t",
        "ALTER TABLE parent ADD PRIMARY KEY (n)",
        f"DELETE FROM parent WHERE n = -{ROWS}",
        "ALTER TABLE t ADD CONSTRAINT k FOREIGN KEY (n) REFERENCES parent ON DELETE CASCADE NOT VALID",
    )
    dangling = await client.outcome("ALTER TABLE t VALIDATE CONSTRAINT k")
    if dangling == "ok":
        return [dangling]
    await writer.run(f"INSERT INTO parent VALUES (-{ROWS})")
    held, validating = held_at(cluster, ReadPortion), client.start("ALTER TABLE t VALIDATE CONSTRAINT k")
    await held.caught()
    await writer.run(f"DELETE FROM parent WHERE n = -{ROWS - 1}")
    await crash_at(cluster, held)
    return [dangling, await validating]


@given_by(on_four_nodes)
async def test_a_foreign_key_is_validated_from_files_at_one_moment(
    cluster: Cluster, *, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert await validated_beside_a_writer(cluster, monkeypatch) == ["23503", "ok"]


@pytest.mark.mutant
@given_by(on_four_nodes)
async def test_a_worker_that_finds_deleted_parents_is_noticed(
    cluster: Cluster, *, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(checking, "present", lambda *_: True)
    assert await validated_beside_a_writer(cluster, monkeypatch) == ["ok"]


@given_by(on_four_nodes)
async def test_every_node_tells_the_same_sizes(cluster: Cluster) -> None:
    clients = [await cluster.session(node) for node in (1, FOLLOWER, BARE)]
    await clients[0].run(FILL)
    for table, rows in (("many", 50), ("few", 5)):
        await clients[0].run(
            f"CREATE TABLE {table} (id int PRIMARY KEY) WITH (shard_key = 'id')",
            f"INSERT INTO {table} SELECT generate_series(1, {rows})",
        )
    await check_rows(cluster)
    query = (
        "SELECT n_live_tup, pg_relation_size(relid), pg_database_size('shardforge') FROM pg_stat_user_tables ORDER BY 1"
    )
    first, *others = [await client.rows(query) for client in clients]
    assert [row[0] for row in first] == [5, 50, ROWS]
    assert others == [first, first]
    held, asking = held_at(cluster, Measure), asyncio.create_task(clients[2].rows(query))
    await crash_at(cluster, held)
    assert await asking == first


@pytest.mark.parametrize("kind", [ReadPortion, Page, Commit, Piece, Ingest])
@given_by(on_four_nodes)
async def test_a_backup_and_a_restore_outlive_a_leader(cluster: Cluster, *, kind: type) -> None:
    await (await cluster.session(1)).run(FILL)
    archive, asked = memory_archive(), LocalCluster(cluster[BARE].instance)
    if kind in (Commit, ReadPortion):
        cluster[BARE].instance.workers.setting = cluster[LEADER].instance.workers.setting = "rows"
    held = cluster.hold(READ_PAGE, sender=BARE, to=LEADER) if kind is Page else held_at(cluster, kind)
    crash = asyncio.create_task(crash_at(cluster, held))
    await cluster[BARE].begin(create(asked, archive))
    await cluster[BARE].begin(recovery.restore(asked, archive, wanted=BACK))
    await crash
    await check_rows(cluster, "back")


@given_by(on_four_nodes)
async def test_no_node_goes_on_with_the_plan_of_a_cancelled_restore(cluster: Cluster) -> None:
    await (await cluster.session(1)).run(FILL)
    archive, one, other = memory_archive(), LocalCluster(cluster[BARE].instance), LocalCluster(cluster[1].instance)
    await create(one, archive)
    begin = one.begin_restore

    async def begun_again_elsewhere(name: str, *arguments):
        await begin(name, *arguments)
        await other.cancel_restore(name)
        return await other.begin_restore(name, *arguments)

    one.begin_restore, one.finish_restore = begun_again_elsewhere, other.finish_restore
    await recovery.restore(one, archive, wanted=BACK)
    await check_rows(cluster, "back")


@pytest.mark.parametrize("expires", [False, True])
@given_by(on_four_nodes)
async def test_a_dropped_table_stays_until_a_hold_of_any_node_ends(cluster: Cluster, *, expires: bool) -> None:
    client, holds = await cluster.session(1), cluster[BARE].store.protected_timestamps
    await client.run(FILL)
    since = await holds.begin("backup", 4 if expires else 900)
    await client.run("DROP TABLE t")
    await asyncio.sleep(3)
    assert stored(cluster, b"v") == ROWS
    if not expires:
        await cluster[FOLLOWER].store.protected_timestamps.release("backup")
    await until(lambda: not stored(cluster, b"v"))
    assert await holds.oldest(INFINITY) == INFINITY
    with pytest.raises(DatabaseError, match="no longer retained"):
        await holds.keep("backup", since, 60, versions=True)


@pytest.mark.parametrize(
    "statement",
    [
        "UPDATE t SET n = n - 1",
        "DELETE FROM t",
        "CREATE UNIQUE INDEX ON t ((n + 1))",
        "CREATE UNIQUE INDEX CONCURRENTLY ON t ((n + 1))",
        "ALTER TABLE t ALTER n TYPE text USING n + 1",
        "CREATE DATABASE copied TEMPLATE shardforge",
    ],
)
@pytest.mark.slow
@given_by(on_four_nodes)
async def test_work_without_a_worker_makes_no_call_for_each_row(
    cluster: Cluster, *, statement: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(choice, "DDL_ROWS", 1_000_000)
    client, access, rows = await cluster.session(BARE), cluster[BARE].services.client, 2000
    await client.run(FILL.replace(str(ROWS), str(rows)))
    before = access.calls
    await client.run(statement)
    assert access.calls - before < rows / 5
    if "DATABASE" in statement:
        session = Session(cluster[FOLLOWER].instance, user="shardforge", database="copied")
        assert (await session.execute("SELECT count(*) FROM t"))[0] == [(rows,)]
        await session.close()


@given_by(on_four_nodes)
async def test_a_copy_beside_other_rows_makes_no_call_for_each_row(
    cluster: Cluster, *, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.undo()
    monkeypatch.setattr(choice, "COPY_BYTES", 1000)
    client, access, rows = await cluster.session(BARE), cluster[BARE].services.client, 1000
    await client.run(FILL, "CREATE TABLE child (id serial PRIMARY KEY, name text UNIQUE, parent int REFERENCES t)")
    lines, before = "".join(f"name {row}\t{row % ROWS + 1}\n" for row in range(rows)), access.calls
    await copied(cluster.direct(BARE), "COPY child (name, parent) FROM STDIN", lines)
    assert access.calls - before < rows / 10


@pytest.mark.parametrize("is_lost", [False, True], ids=["finished", "its node is lost"])
@given_by(on_four_nodes)
async def test_a_parent_stays_locked_until_snapshots_show_its_copied_children(
    cluster: Cluster, *, monkeypatch: pytest.MonkeyPatch, is_lost: bool
) -> None:
    client, parent, (first, *ids) = await cluster.session(1), cluster.ids_in(2)[0], cluster.ids_in(1)[:ROWS]
    await client.run("CREATE TABLE p (id int PRIMARY KEY)", "ALTER TABLE t ADD FOREIGN KEY (n) REFERENCES p")
    await client.run(f"INSERT INTO p VALUES ({parent})", f"INSERT INTO t VALUES ({first})")
    monkeypatch.setattr(loaded, "AHEAD_MIN_US", loaded.AHEAD_MAX_US)
    held = cluster.hold(Finish, sender=BARE, to=0 if is_lost else LEADER, count=None)
    settling = cluster.hold(Settle, count=None)
    lines = "".join(f"{row}\t{parent}\n" for row in ids)
    cluster[BARE].begin(copied(cluster.direct(BARE), "COPY t FROM STDIN", lines, 60))
    await held.caught()
    delete = client.start("DELETE FROM p")
    if is_lost:
        await cluster.restart(BARE)
    await asyncio.sleep(1)
    held.release()
    settling.release()
    assert await delete == "23503"
