"""Each call to the store goes wrong in turn, and each object goes in turn, while a standby follows and is promoted."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from itertools import count
from typing import Any

import pytest

from shardforge.backup.ownership import owner_of
from shardforge.backup.standby.source import SILENCE_SECONDS
from shardforge.errors import DatabaseError, StorageError
from shardforge.sim import truth
from shardforge.sim.disks import SimDisk
from tests.faulty_place import Fault, FaultyPlace
from tests.sim.standby.pair import PRIMARY, STANDBY, Pair, on_a_pair

pytestmark = pytest.mark.slow

SCRIPTS = (
    "CREATE TABLE t (id serial PRIMARY KEY, n int); INSERT INTO t (n) VALUES (1), (2), (3)",
    "DELETE FROM t WHERE n = 1; CREATE INDEX ON t (n)",
    "UPDATE t SET n = -n; INSERT INTO t (n) VALUES (4)",
)


class Trials:
    """Three backups of a primary that is lost, and a standby that begins each trial with the same disk."""

    def __init__(self, pair: Pair) -> None:
        self.pair = pair
        self.place = pair.seen = FaultyPlace(pair.archive.place)
        self.dumps: dict[int, truth.Dump] = {}
        self.objects: dict[str, bytes] = {}
        self._disk: SimDisk | None = None

    async def prepare(self, *, is_empty: bool) -> None:
        """The standby is empty, or has the first backup and has seen no other."""
        pair = self.pair
        for script in SCRIPTS:
            await pair.run(script)
            self.dumps[(await pair.back_up()).time_us] = (await truth.dump(pair.first))[1]
            if self._disk is None and not is_empty:
                await pair.follow()
                await pair.until(lambda record: record.applied)
                await pair.follow(delay_seconds=3600)
            self._disk = self._disk or pair.snapshot(STANDBY)
        await pair.nodes[PRIMARY].crash()
        self.objects = dict(pair.archive.place._objects)

    async def begin(self, without: str = "") -> None:
        await self.pair.nodes[STANDBY].crash()
        self.place.disarm()
        self.pair.archive.place._objects = {name: data for name, data in self.objects.items() if name != without}
        await self.pair.restart(STANDBY, self._disk)

    async def assert_shows(self, moment_us: int) -> None:
        assert await truth.differences(self.dumps[moment_us], self.pair.standby) == [], self.place.struck


async def repeated(command: Callable[[], Awaitable[Any]]) -> Any:
    """One fault may fail a command once."""
    try:
        return await command()
    except StorageError:
        return await command()


async def follow(trials: Trials, arm: Callable[[], None]) -> None:
    arm()
    await repeated(trials.pair.follow)
    await trials.pair.until(lambda record: record.applied_us == max(trials.dumps) and not record.error)


async def promote(trials: Trials, arm: Callable[[], None]) -> None:
    arm()
    assert await trials.pair.roles.promote() == (max(trials.dumps), ""), trials.place.struck


async def take_over(trials: Trials, arm: Callable[[], None]) -> None:
    pair = trials.pair
    await pair.roles.promote()
    arm()
    await repeated(pair.roles.take_over)
    trials.place.disarm()
    archive = await pair.open()
    first, *_, last = await archive.backups()
    assert await owner_of(archive) == last.cluster == pair.standby.instance.cluster_id
    assert last.lineage.ancestors == (first.cluster,), "the primary's other standbys would not follow"


@pytest.mark.parametrize("fault", [Fault.FAIL, Fault.DELAY, Fault.LOSE], ids=lambda fault: fault.name)
@pytest.mark.parametrize("command", [follow, promote, take_over])
def test_no_fault_of_one_call_costs_a_commit(command: Any, fault: Fault) -> None:
    async def scene(pair: Pair) -> None:
        trials, calls = Trials(pair), count()
        await trials.prepare(is_empty=command is follow)
        while True:
            await trials.begin()
            await command(
                trials, lambda: trials.place.arm(fault, next(calls), lambda: asyncio.sleep(3 * SILENCE_SECONDS))
            )
            await trials.assert_shows(max(trials.dumps))
            if not trials.place.struck:
                break
        assert next(calls) > 2 * len(SCRIPTS)

    on_a_pair(scene)()


@pytest.mark.parametrize("is_empty", [False, True])
def test_without_any_one_object_a_promotion_has_all_commits_or_is_refused(is_empty: bool) -> None:
    async def scene(pair: Pair) -> None:
        trials, refused = Trials(pair), set()
        await trials.prepare(is_empty=is_empty)
        backups = await pair.archive.backups()
        for name in trials.objects:
            await trials.begin(without=name)
            await pair.follow()
            try:
                assert await pair.roles.promote() == (max(trials.dumps), ""), name
                await trials.assert_shows(max(trials.dumps))
            except DatabaseError:
                refused.add(name)
                if moment_us := pair.status["moment_us"]:
                    await trials.assert_shows(moment_us)
                await pair.archive.place.put(name, trials.objects[name])
                assert await pair.roles.promote() == (max(trials.dumps), ""), name
                await trials.assert_shows(max(trials.dumps))
        needed = backups if is_empty else backups[1:]
        assert refused == {f"{one.id}/{name}" for one in needed for name in ("manifest", one.files[0].name)}

    on_a_pair(scene)()
