"""The controller's backups outlast the loss of nodes and of their place, and keep old versions only for a time."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from math import inf
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from shardforge.backup import creation, levels
from shardforge.backup.archive import Archive, chain
from shardforge.backup.blocks import Codec
from shardforge.backup.header import FORMAT, Header
from shardforge.backup.layout import HEADER
from shardforge.backup.ownership import Claim
from shardforge.backup.schedule import rules, series
from shardforge.backup.schedule.job import ScheduledBackups, back_up_now, backup_metrics
from shardforge.backup.schedule.series import Series, spans_of
from shardforge.backup.standby.record import Record, begin_following, end_record
from shardforge.backup.started import Started, maker_of
from shardforge.cluster.status import for_anybody
from shardforge.config.live import ClusterRole, altered
from shardforge.errors import QueryError, StorageError
from shardforge.sim.run import simulate
from shardforge.sim.workloads.backups import MemoryDestination, on_this_thread
from shardforge.sim.workloads.scheduled import DESTINATION, FlakyDestination
from shardforge.sql.session.cluster.system_settings import change_role
from shardforge.txn.coordinator import Isolation
from shardforge.txn.feeds.protected_timestamps import lock_protected
from shardforge.txn.internal import transact
from tests.asynchronous import given_by
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, run_scene, until
from tests.sim.seeds import assert_noticed
from tests.slow import slow_after

pytestmark = pytest.mark.interpreted


class Stage:
    """A cluster with a place."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.place = FlakyDestination(cluster.world.places, cluster.world.random)
        self.archive = self.place.reliable_archive()

    async def run(self, *statements: str) -> None:
        await (await self.cluster.session(self.cluster.controller)).run(*statements)

    async def schedule(self, every: str = "2s") -> None:
        await self.run(f"ALTER SYSTEM SET backup.every = '{every}'")
        await self.run(f"ALTER SYSTEM SET backup.destination = '{DESTINATION}'")

    @property
    def status(self) -> dict[str, Any]:
        controller = self.cluster.controller
        return (controller and self.cluster[controller].lifecycle.backup_status()) or {}

    @property
    def kept(self) -> list[str]:
        rows = self.cluster[self.cluster.controller].store.protected_timestamps.local_rows()
        return [name for name, row in rows.items() if row.versions]

    async def next_backup(self, seconds: float = 10) -> None:
        last = self.status.get("last_backup")
        await until(lambda: self.status.get("last_backup") not in (None, last), seconds)

    async def spans(self) -> int:
        found = spans_of(await self.archive.backups())
        assert len(self.status["moments"]) == len(found)
        return len(found)


def play(scene: Callable[[Stage], Awaitable[None]], nodes: int = 1) -> None:
    run_scene(lambda cluster: scene(Stage(cluster)), nodes=nodes, shards=1)


def metrics(s: Stage) -> dict[str, float]:
    return {name: one.samples[()] for name, one in backup_metrics(s.status).items() if one.samples}


async def the_controller_dies_amid_a_backup(s: Stage) -> None:
    await s.schedule()
    await s.next_backup()
    s.place.refused = "manifest"
    await until(lambda: s.status["state"] == "failing")
    await asyncio.sleep(0.2)
    before = s.status
    await s.cluster.crash(1)
    [name] = await s.archive.unfinished()
    started = await s.archive.document(f"{name}/started", Started)
    await s.archive.write(f"{name}/started", replace(started, process=4711, scheduled=True))
    assert started.host == s.cluster[1].node.environment.process.host != s.cluster[2].node.environment.process.host
    await until(lambda: s.status)
    assert (s.status["moments"], s.status["last_error"]["sqlstate"]) == (before["moments"], "42501")
    s.place.refused = ""
    await s.next_backup()
    await s.next_backup()
    assert not await s.archive.unfinished()
    assert (await s.spans(), s.status["state"]) == (1, "on")


def test_the_next_controller_knows_the_state_and_finishes_the_backup() -> None:
    play(the_controller_dies_amid_a_backup, nodes=3)


async def failing_backups_degrade_the_cluster(s: Stage) -> None:
    status = s.cluster[3].node.operations.status
    await s.schedule()
    await s.next_backup()
    assert (await status())["health"] == "healthy"
    s.place.refused = "manifest"
    await until(lambda: s.status["state"] == "failing")
    await asyncio.sleep(5)
    found = await status()
    assert (found["health"], found["summary"]) == ("degraded", "The cluster is degraded: the scheduled backups fail.")
    assert found["backups"]["place"] != for_anybody(found)["backups"]["place"]
    assert DESTINATION not in str(for_anybody(found))
    s.place.refused = ""
    await s.next_backup()
    await asyncio.sleep(1)
    found = await status()
    assert found["health"] == "healthy"
    events = [event["event"] for event in found["events"] if "backups" in event["event"]]
    assert events == ["the scheduled backups fail", "the scheduled backups succeed again"]


def test_failing_backups_degrade_the_health_and_are_an_event() -> None:
    play(failing_backups_degrade_the_cluster, nodes=3)


def configure(s: Stage, destination: str) -> None:
    """Change the controller's own configuration file."""
    live = s.cluster[s.cluster.controller].instance.live
    live.reload(altered(live.now, "backup.destination", destination))


async def only_one_node_has_the_destination(s: Stage) -> None:
    configure(s, DESTINATION)
    await s.next_backup()
    configure(s, "")
    await until(lambda: not s.kept, 5)
    assert s.status["state"] == "off"
    configure(s, DESTINATION)
    await s.next_backup()
    await asyncio.sleep(2)
    await s.cluster.crash(1)
    await until(lambda: s.status)
    await asyncio.sleep(3)
    assert (s.status["state"], s.status["destination"], metrics(s)["backup_failing"]) == ("failing", DESTINATION, 1)
    assert "node 1" in s.status["last_error"]["message"]
    assert s.kept
    await s.run("ALTER SYSTEM SET backup.destination = ''")
    await until(lambda: not s.kept, 5)
    assert s.status["state"] == "off"


def test_backups_fail_at_a_controller_whose_configuration_lacks_the_destination() -> None:
    play(only_one_node_has_the_destination, nodes=3)


@pytest.mark.slow
@given_by(play)
async def test_a_place_that_hangs_counts_as_failing_and_costs_no_moment(s: Stage) -> None:
    assert metrics(s) == {"backup_failing": 0, "backup_missing": 1}
    await s.schedule("10s")
    await s.next_backup()
    s.place.hung_until = inf
    await until(lambda: s.status["state"] == "failing", 35)
    assert metrics(s)["backup_failing"] == 1
    assert metrics(s)["backup_age_seconds"] > 2 * metrics(s)["backup_interval_seconds"]
    await asyncio.sleep(60)
    s.place.hung_until = 0
    await s.next_backup()
    assert (await s.spans(), metrics(s)["backup_failing"], metrics(s)["backup_missing"]) == (1, 0, 0)
    assert "has not responded" in s.status["last_error"]["message"]


@given_by(play)
async def test_backups_that_stop_without_an_error_count_as_failing(s: Stage) -> None:
    await s.schedule("1s")
    await s.next_backup()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Series, "_watched", lambda _: asyncio.Event().wait())
        await until(lambda: s.status["state"] == "failing", 40)
    assert (metrics(s)["backup_failing"], s.status["age_seconds"] > 30) == (1, True)
    assert "no recovery point" in s.status["last_error"]["message"]


@pytest.mark.slow
@given_by(play)
async def test_a_small_place_that_has_lost_its_full_backup_soon_gets_another(s: Stage) -> None:
    await s.schedule()
    for _ in range(3):
        await s.next_backup()
    await s.place.delete([f"{(await s.archive.backups())[0].id}/000001.sfb"])
    await until(lambda: s.status["last_error"], 15)
    assert (await s.archive.backups())[-1].full


@given_by(play)
async def test_another_key_file_is_tried_at_once(s: Stage) -> None:
    await s.schedule("1h")
    await s.next_backup()
    await s.run("ALTER SYSTEM SET backup.key_file = '/keys'")
    await s.next_backup(3)


async def the_place_refuses_files_for_long(s: Stage) -> None:
    await s.run("CREATE TABLE t (id int PRIMARY KEY)")
    await s.schedule()
    await s.next_backup()
    s.place.refused = "manifest"  # each attempt renews the protection of the unfinished backup
    rows = s.cluster[1].store.protected_timestamps.local_rows
    oldest = rows()["place"].timestamp
    await until(lambda: all(rows()[name].timestamp > oldest for name in s.kept), 30)
    s.place.refused = ""
    await s.next_backup()
    await s.next_backup()
    assert await s.spans() == 2


def test_a_long_outage_releases_old_versions_and_leaves_a_gap(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rules, "OUTAGE_SECONDS", 4.0)
    play(the_place_refuses_files_for_long)


@pytest.mark.slow
@given_by(play)
async def test_a_short_disk_ends_the_wait_for_a_place(s: Stage) -> None:
    await s.schedule()
    await s.next_backup()
    s.place.hung_until = inf
    await asyncio.sleep(rules.GRACE_SECONDS + 5)
    assert s.kept
    s.cluster[1].host.lacks_space = lambda: True
    await until(lambda: not s.kept)
    s.place.hung_until = 0
    await s.next_backup()
    await s.next_backup()
    assert await s.spans() == 2


@given_by(play)
async def test_a_reset_releases_old_versions_while_the_place_hangs_and_the_place_stays_the_clusters(s: Stage) -> None:
    await s.schedule("1s")
    await s.next_backup()
    s.place.hung_until = inf
    await asyncio.sleep(1.5)
    await s.run("ALTER SYSTEM RESET backup.destination")
    await until(lambda: not s.kept, 5)
    assert (s.status["state"], s.status["moments"]) == ("off", [])
    s.place.hung_until = 0
    await s.schedule()
    await until(lambda: len(s.status["moments"]) == 2, 5)


@given_by(play)
async def test_a_reset_also_releases_a_protection_whose_commit_was_under_way(s: Stage) -> None:
    await s.schedule("60s")
    await s.next_backup()
    store = s.cluster[s.cluster.controller].store
    holder = store.coordinator.begin(Isolation.READ_COMMITTED)
    await lock_protected(holder)
    late = asyncio.create_task(store.protected_timestamps.begin("place+scheduled-late", 900))
    await s.run("ALTER SYSTEM RESET backup.destination")
    await asyncio.sleep(2)
    await holder.rollback()
    await late
    await until(lambda: not s.kept, 5)


@given_by(play)
async def test_a_foreign_place_is_a_lasting_error_until_it_is_taken_over(s: Stage) -> None:
    node = s.cluster[1]
    with pytest.raises(QueryError, match="is not set"):
        await node.begin(back_up_now(node.instance))
    await s.archive.write("cluster-000001", Claim("another"))
    await s.schedule("1h")
    with pytest.raises(QueryError, match="another cluster"):
        await node.begin(back_up_now(node.instance))
    assert (s.status["state"], s.status["last_error"]["sqlstate"], s.kept) == ("failing", "55000", [])
    await s.archive.write("cluster-000002", Claim(node.instance.cluster_id))
    first = await node.begin(back_up_now(node.instance))
    assert await node.begin(back_up_now(node.instance)) > first
    assert (s.status["state"], s.status["last_error"], await s.spans()) == ("on", None, 1)


@given_by(play)
async def test_a_standby_makes_backups_only_after_its_promotion(s: Stage) -> None:
    node = s.cluster[1]
    s.cluster.world.places["/first"] = s.place.archive
    await node.begin(begin_following(node.instance, "/first"))
    await s.schedule("1s")
    await asyncio.sleep(2)
    assert (s.status["state"], metrics(s), await s.archive.backups()) == ("standby", {}, [])
    await node.begin(transact(node.store.coordinator, lambda one: end_record(one, Record("/first"))))
    await s.next_backup(3)


@pytest.mark.slow
def test_old_moments_are_pruned(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scene(s: Stage) -> None:
        await s.run("ALTER SYSTEM SET backup.keep = '8s'")
        await s.schedule()
        await s.next_backup()
        await s.next_backup()
        first = s.status["moments"][0]["from"]
        with monkeypatch.context() as due:
            due.setattr(creation, "FULL_SECONDS", 0)
            await s.cluster[1].begin(back_up_now(s.cluster[1].instance))  # it begins a second full one
        await asyncio.sleep(7)
        assert s.status["moments"][0]["from"] == first
        await until(lambda: s.status["moments"][0]["from"] > first, 10)
        assert await s.spans() == 1

    monkeypatch.setattr(series, "PRUNE_SECONDS", 2.0)
    play(scene)


@pytest.mark.slow
def test_a_longer_interval_costs_no_moment(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scene(s: Stage) -> None:
        await s.schedule("1s")
        await s.next_backup()
        await s.schedule("20s")
        await asyncio.sleep(2)
        await s.next_backup(25)
        assert await s.spans() == 1

    monkeypatch.setattr(rules, "OUTAGE_SECONDS", 1.0)
    play(scene)


@given_by(play)
async def test_a_first_backup_whose_last_answer_is_lost_is_not_made_again(s: Stage) -> None:
    put = s.place.put

    async def unanswered(name: str, data: bytes) -> None:
        await put(name, data)
        if name.endswith("/manifest"):
            s.place.put = put
            raise StorageError("the line is cut")

    s.place.put = unanswered
    await s.schedule("1s")
    await s.next_backup()
    assert ([backup.full for backup in await s.archive.backups()], await s.spans()) == ([True, False], 1)


async def a_slow_full_backup(s: Stage, monkeypatch: pytest.MonkeyPatch) -> str:
    """Have a full backup begin whose file does not arrive, and return its id."""
    await s.schedule("1s")
    await s.next_backup()
    s.place.full_seconds = inf
    with monkeypatch.context() as patch:
        patch.setattr(creation, "FULL_SECONDS", 0)
        await s.next_backup()
        await s.next_backup()
    return min(await s.archive.unfinished())


def test_backups_go_on_beside_a_full_one_which_outlasts_its_controller(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scene(s: Stage) -> None:
        name = await a_slow_full_backup(s, monkeypatch)
        await s.next_backup(2)
        await s.cluster.crash(1)
        await until(lambda: s.status)
        await s.next_backup()
        s.place.full_seconds = 0
        await s.next_backup()
        await s.next_backup()
        backups = await s.archive.backups()
        assert (chain(backups, backups[-1])[0].id, await s.spans()) == (name, 1)
        assert not [one for one in s.kept if "full" in one]

    play(scene, nodes=3)


def test_a_full_backup_that_hangs_is_told_and_gives_way_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scene(s: Stage) -> None:
        await a_slow_full_backup(s, monkeypatch)
        await until(lambda: s.status["failing_chores"], 10)
        assert (s.status["state"], metrics(s)["backup_chores_failing"]) == ("on", 1)
        await until(lambda: not [one for one in s.kept if "full" in one], 10)
        await s.next_backup()
        assert await s.spans() == 1

    monkeypatch.setattr(rules, "STALL_SECONDS", 1.0)
    monkeypatch.setattr(rules, "OUTAGE_SECONDS", 1.0)
    play(scene)


def test_writes_that_hang_while_reads_work_keep_versions_only_for_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scene(s: Stage) -> None:
        await s.schedule("1s")
        await s.next_backup()
        s.place.put = lambda *_: asyncio.Event().wait()
        await until(lambda: not s.kept, 15)
        assert "stored no file" in s.status["last_error"]["message"]

    monkeypatch.setattr(rules, "STALL_SECONDS", 1.0)
    monkeypatch.setattr(rules, "OUTAGE_SECONDS", 1.0)
    play(scene)


@given_by(play)
async def test_another_place_at_the_destination_is_refused_until_that_is_set_again(s: Stage) -> None:
    await s.schedule("1s")
    await s.next_backup()
    await s.place.delete([HEADER])
    local = MemoryDestination()
    await local.put(HEADER, msgspec.json.encode(header := Header(FORMAT, "local")))
    s.cluster.world.places[DESTINATION] = lambda: asyncio.sleep(
        0, Archive(local, header, Codec(), on_this_thread, lambda: "0")
    )
    await until(lambda: s.status["state"] == "failing", 5)
    await asyncio.sleep(1.5)
    assert (s.status["last_error"]["sqlstate"], s.kept, list(await local.names())) == ("58P01", ["place"], [HEADER])
    await s.run("ALTER SYSTEM RESET backup.destination")
    await s.schedule()
    await until(lambda: s.kept == ["local"], 5)


@pytest.mark.parametrize("role", [ClusterRole.STANDBY, ClusterRole.DEMOTED])
@given_by(play)
async def test_a_cluster_that_takes_no_writes_makes_no_backups_and_is_not_late(s: Stage, *, role: ClusterRole) -> None:
    await s.schedule("1s")
    await s.next_backup()
    await s.cluster[1].begin(change_role(s.cluster[1].instance, lambda *_: asyncio.sleep(0, role)))
    await asyncio.sleep(0.5)
    before = await s.archive.place.names()
    await asyncio.sleep(2)
    assert (s.status["state"], metrics(s), await s.archive.place.names()) == (role.value, {}, before)


@pytest.mark.parametrize("seed", slow_after(0, range(1, 5)))
def test_backups_go_on_under_all_faults(seed: int) -> None:
    assert not simulate(seed, minutes=0.2, workload="scheduled").violations


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5, 8))
def test_full_backups_beside_the_others_bear_all_faults(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(creation, "FULL_SECONDS", 3)
    monkeypatch.setattr(levels, "FAN_IN", 3)
    assert not simulate(seed, minutes=0.2, workload="scheduled").violations


@pytest.mark.mutant
@pytest.mark.parametrize(
    ("function", "old", "new", "told"),
    [
        (Series._attempt, "keep_seconds=self._terms.held", "keep_seconds=0", "are missing"),
        (
            ScheduledBackups._follow_configuration,
            "elif is_wanted ",
            "elif is_wanted and not record.newest ",
            "no backup",
        ),
    ],
)
def test_the_workload_notices_a_broken_schedule(function: Any, old: str, new: str, told: str) -> None:
    with mutated(function, old, new):
        assert_noticed(1, minutes=0.2, workload="scheduled", by=told)


@pytest.mark.mutant
def test_a_controller_that_waits_for_its_predecessor_is_noticed() -> None:
    with mutated(maker_of, " or is_inherited", ""), pytest.raises(AssertionError):
        play(the_controller_dies_amid_a_backup, nodes=3)


@pytest.mark.mutant
def test_a_schedule_that_never_gives_way_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rules, "OUTAGE_SECONDS", 4.0)
    monkeypatch.setattr(rules, "must_give_way", lambda *_, **__: False)
    with pytest.raises(TimeoutError):
        play(the_place_refuses_files_for_long)
