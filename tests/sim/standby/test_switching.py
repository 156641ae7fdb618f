"""The commands of `shardforge standby` can be interrupted and repeated, and leave at most one cluster with writes."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from itertools import count
from math import inf
from random import Random
from typing import Any
from unittest.mock import patch

import pytest

from shardforge.backup import ownership
from shardforge.backup.archive import Archive
from shardforge.backup.standby import applying, record, roles
from shardforge.backup.standby.roles import Roles
from shardforge.errors import DatabaseError, NetworkError, QueryError
from shardforge.scheduler.waiting import cancel_all
from shardforge.sim.cluster import end_all
from shardforge.sim.run import play
from shardforge.sim.workloads.scheduled import DESTINATION, FlakyDestination
from tests.sim.mutation import mutated
from tests.sim.scenes import SCENE_SECONDS_MAX, Cluster, until

pytestmark = pytest.mark.interpreted

Command = Callable[[Roles], Awaitable[Any]]
STEPS = (
    (roles, "change_role"),
    (roles, "change_settings"),
    (roles, "back_up_now"),
    (record, "begin_following"),
    (record, "ask_promotion"),
    (record, "wait_for_promotion"),
    (ownership, "inherit"),
)
"""The durable steps of the commands."""


class Region(Cluster):
    """A cluster with an id of its own, and its operator."""

    def __init__(self, name: str, seed: int, nodes: int) -> None:
        super().__init__(seed, nodes, 1)
        self.name = self.world.cluster_id = name

    async def open(self, place: str, _key_file: str) -> Archive:
        return await self.world.places[place]()

    async def start(self, *nodes: int) -> None:
        for node in nodes:
            self[node].start()
        await until(lambda: all(node.serves for node in self.nodes) and self.controller)

    async def command(self, command: Command, node: int = 1) -> Any:
        return await self[node].begin(command(Roles(self[node].instance, self.open)))

    async def refusal(self, command: Command) -> str:
        with pytest.raises(DatabaseError) as refused:
            await self.command(command)
        return f"{refused.value.message}. {refused.value.hint}"

    async def run(self, *statements: str) -> None:
        await (await self.session(1)).run(*statements)

    async def sales(self) -> set[int]:
        return {number for (number,) in await (await self.session(1)).rows("TABLE sale")}

    async def catch_up(self, moment_us: int = 1) -> None:
        await until(lambda: (self.standby["moment_us"] or 0) >= moment_us)

    @property
    def takes_writes(self) -> bool:
        return any(node.serves and not node.store.coordinator.write_gate.is_shut for node in self.nodes)

    @property
    def standby(self) -> Any:
        """The key `standby` of the status."""
        return self[self.controller].node.operations.standby.status()["standby"] or {"moment_us": None}


def follow(cluster: Roles, delay_seconds: float = 0.0) -> Awaitable[None]:
    return cluster.follow(DESTINATION, "", delay_seconds)


class Regions:
    """Cluster `a` has a table and backs up every two seconds. Cluster `b` is empty."""

    def __init__(self, seed: int, nodes: int) -> None:
        self.a, self.b = Region("a", seed, nodes), Region("b", seed + 1000, nodes)
        self.place = FlakyDestination(self.a.world.places, self.a.world.random)
        self.b.world.places.update(self.a.world.places)
        self.sold: set[int] = set()
        self._numbers = count()

    async def begin(self) -> None:
        for region in (self.a, self.b):
            await region.start(*(node.id for node in region.nodes))
        await self.a.run("CREATE TABLE sale (n int PRIMARY KEY)", "ALTER SYSTEM SET backup.every = '2s'")
        await self.a.run(f"ALTER SYSTEM SET backup.destination = '{DESTINATION}'")

    async def followed(self) -> None:
        await self.b.command(follow)
        await self.b.catch_up()

    async def sell(self, region: Region, node: int = 1) -> None:
        """Try a write, and note it if it is acknowledged."""
        number, at = next(self._numbers), region[node]
        if at.serves:
            writing = at.begin(at.session().execute(f"INSERT INTO sale VALUES ({number})"))
            await asyncio.wait({writing})
            if not writing.cancelled() and writing.exception() is None:
                self.sold.add(number)

    async def switch(self, carry_out: Callable[[Region, Command], Awaitable[Any]]) -> None:
        """Set the standby up, call one switch off, and make another. No acknowledged sale is lost."""
        a, b = self.a, self.b
        await carry_out(b, follow)
        await carry_out(a, Roles.demote)
        await carry_out(a, Roles.promote)
        await self.sell(a)
        moment_us = await carry_out(a, Roles.demote)
        assert await carry_out(b, lambda cluster: cluster.promote(moment_us)) == (moment_us, "")
        await carry_out(b, Roles.take_over)
        sold = set(self.sold)
        assert sold
        assert sold <= await b.sales()
        assert (a.takes_writes, b.takes_writes) == (False, True)
        assert await ownership.owner_of(self.place.reliable_archive()) == "b"


def on_two_regions(scene: Callable[[Regions], Awaitable[None]], seed: int = 0, nodes: int = 1) -> Callable[[], None]:
    async def run() -> None:
        regions = Regions(seed, nodes)
        try:
            async with asyncio.timeout(SCENE_SECONDS_MAX):
                await regions.begin()
                await scene(regions)
        finally:
            await end_all([*regions.a.nodes, *regions.b.nodes])

    def test() -> None:
        assert play(seed, run) == []

    return test


@on_two_regions
async def test_a_cluster_that_was_replaced_takes_writes_only_by_force(r: Regions) -> None:
    await r.followed()
    await r.a.crash(1)
    await r.b.command(Roles.promote)
    await r.b.command(Roles.take_over)
    assert r.b[1].lifecycle.backup_status()["last_error"] is None
    assert [backup.cluster for backup in await r.place.reliable_archive().backups() if backup.full] == ["a", "b"]
    await r.a.start(1)
    said = await r.a.refusal(Roles.demote)
    assert "the writes are stopped" in said
    assert "promote" not in said
    assert "another cluster, b," in await r.a.refusal(Roles.promote)
    r.place.hung_until = inf
    assert "--force" in await r.a.refusal(Roles.promote)
    assert not r.a.takes_writes
    await r.a.command(lambda cluster: cluster.promote(force=True))
    assert r.a.takes_writes


@pytest.mark.slow
@on_two_regions
async def test_writes_can_be_stopped_without_a_place(r: Regions) -> None:
    r.place.away_until = inf
    for region in (r.a, r.b):
        assert "--no-backup" in await region.refusal(Roles.demote)
        assert region.takes_writes
        assert await region.command(lambda cluster: cluster.demote(back_up=False)) == 0
        assert not region.takes_writes
    await r.b.command(Roles.promote)
    assert r.b.takes_writes


@pytest.mark.slow
@on_two_regions
async def test_the_right_to_take_a_place_over_ends(r: Regions) -> None:
    await r.followed()
    await r.b.command(Roles.promote)
    archive = r.place.reliable_archive()
    await r.a.crash(1)
    await ownership.inherit(archive, [], "third", 0, ["a"])
    assert "has not followed, third" in await r.b.refusal(Roles.take_over)
    assert not r.b[1].instance.config.backup.destination
    await ownership.inherit(archive, [], "a", 0, ["third"])
    await r.b.command(lambda cluster: cluster.demote(back_up=False))
    await r.b.command(Roles.promote)
    assert "only a standby that was promoted" in await r.b.refusal(Roles.take_over)


@pytest.mark.slow
@on_two_regions
async def test_a_standby_is_promoted_now_with_what_it_shows(r: Regions) -> None:
    await r.b.command(lambda cluster: follow(cluster, 3600))
    assert "first backup" in await r.b.refusal(lambda cluster: cluster.promote(now=True))
    await r.followed()
    await r.b.command(lambda cluster: follow(cluster, 3600))
    await r.sell(r.a)
    moment_us = await r.a.command(Roles.demote)
    await until(lambda: r.b.standby["newest_backup_us"] == moment_us)
    shown_us = r.b.standby["moment_us"]
    for _ in range(2):
        reached_us, lacking = await r.b.command(lambda cluster: cluster.promote(now=True))
        assert (reached_us, "has a backup of" in lacking) == (shown_us, True)
    assert await r.b.sales() == set()
    assert "another promotion" in await r.b.refusal(lambda cluster: cluster.promote(moment_us))


@pytest.mark.slow
@on_two_regions
async def test_a_backup_after_the_last_one_needs_no_restore(r: Regions) -> None:
    await r.followed()
    moment_us = await r.a.command(Roles.demote)
    await r.b.catch_up(await r.a.command(Roles.demote))
    assert "leave out --to" in await r.b.refusal(lambda cluster: cluster.promote(moment_us))


@pytest.mark.slow
@on_two_regions
async def test_a_standby_whose_first_backup_never_lands_falls_behind(r: Regions) -> None:
    with patch.object(applying.Applier, "apply", side_effect=NetworkError("lost", "08006")):
        await r.b.command(follow)
        await asyncio.sleep(5)
        assert (r.b.standby["moment_us"], r.b.standby["behind_seconds"] > 4) == (None, True)


# ---- two commands at once ----------------------------------------------------------------------------


async def overtaken(region: Region, step: tuple[Any, str], slow: Command, *others: Command) -> Any:
    """The outcome of a command that waits before one of its steps, until other commands have ended."""
    real = getattr(*step)

    async def late(*arguments: Any, **options: Any) -> Any:
        setattr(*step, real)
        for other in others:
            await region.command(other)
        return await real(*arguments, **options)

    with patch.object(*step, late):
        [outcome] = await asyncio.gather(region.command(slow), return_exceptions=True)
    return outcome


async def a_follow_comes_late(r: Regions) -> None:
    await r.followed()
    assert isinstance(await overtaken(r.b, (record, "begin_following"), follow, Roles.promote), QueryError)
    assert r.b.takes_writes


async def a_promotion_is_asked_for_late(r: Regions) -> None:
    await r.followed()

    async def end_record(cluster: Roles) -> None:
        await record.ask_promotion(cluster._coordinator)
        await record.wait_for_promotion(cluster._instance)

    await overtaken(r.b, (record, "ask_promotion"), Roles.promote, end_record)
    assert r.b.takes_writes


async def a_promotion_ends_after_a_demotion(r: Regions) -> None:
    await r.followed()
    others = Roles.promote, lambda cluster: cluster.demote(back_up=False)
    assert isinstance(await overtaken(r.b, (roles, "change_role"), Roles.promote, *others), QueryError)
    assert not r.b.takes_writes


RACES = [a_follow_comes_late, a_promotion_is_asked_for_late, a_promotion_ends_after_a_demotion]


@pytest.mark.slow
@pytest.mark.parametrize("scene", RACES)
def test_a_command_that_is_overtaken_undoes_nothing(scene: Callable[[Regions], Awaitable[None]]) -> None:
    on_two_regions(scene)()


@pytest.mark.slow
@pytest.mark.mutant
def test_a_promotion_that_ends_any_role_is_noticed() -> None:
    with mutated(Roles._leave_standby, "role is ClusterRole.STANDBY and ", ""), pytest.raises(AssertionError):
        on_two_regions(a_promotion_ends_after_a_demotion)()


# ---- interruptions -----------------------------------------------------------------------------------


def ending_after(steps: int) -> ExitStack:
    """Let the commands of this block lose their node after a number of steps."""
    patches, done = ExitStack(), count(1)

    def counted(real: Callable[..., Awaitable[Any]]) -> Callable[..., Awaitable[Any]]:
        async def step(*arguments: Any, **options: Any) -> Any:
            result = await real(*arguments, **options)
            if next(done) == steps:
                raise InterruptedError
            return result

        return step

    for step in STEPS:
        patches.enter_context(patch.object(*step, counted(getattr(*step))))
    return patches


@pytest.mark.slow
@pytest.mark.parametrize("steps", [1, 2, 3])
def test_each_command_can_be_repeated_after_each_of_its_steps(steps: int) -> None:
    async def scene(r: Regions) -> None:
        remedies = set()

        async def twice(region: Region, command: Command) -> Any:
            with ending_after(steps), suppress(InterruptedError):
                await region.command(command)
            await region.crash(1)
            await region.start(1)
            assert not (r.a.takes_writes and r.b.takes_writes)
            if region.standby.get("failing"):
                remedies.add(region.standby["error"].split("`")[1])
            await r.sell(region)
            return await region.command(command)

        await r.switch(twice)
        assert remedies == {1: {"shardforge standby follow"}, 2: {"shardforge standby promote"}}.get(steps, set())

    on_two_regions(scene)()


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2])
def test_a_planned_switch_loses_nothing_while_nodes_crash(seed: int) -> None:
    random = Random(seed)

    async def scene(r: Regions) -> None:
        async def insist(region: Region, command: Command) -> Any:
            """A node crashes amid the command: the one that was asked, or the controller."""
            asked = random.randint(1, 3)
            first = asyncio.ensure_future(region.command(command, asked))
            await asyncio.sleep(random.choice((0.005, 0.02, 0.1, 1)) * random.random())
            victim = random.choice((asked, region.controller or asked))
            await region.crash(victim)
            await region.start(victim)
            await asyncio.wait({first})
            assert first.cancelled() or isinstance(first.exception(), DatabaseError | None)
            return await region.command(command, random.randint(1, 3))

        async def sell() -> None:
            while True:
                await r.sell(r.a, random.randint(1, 3))
                await asyncio.sleep(0.2)

        async def watch() -> None:
            await until(lambda: not r.b.takes_writes)
            await until(lambda: r.a.takes_writes and r.b.takes_writes, inf)

        beside = [asyncio.ensure_future(sell()), asyncio.ensure_future(watch())]
        try:
            await r.switch(insist)
            assert not beside[1].done(), "both clusters have taken writes"
        finally:
            await cancel_all(beside)

    on_two_regions(scene, seed, nodes=3)()
