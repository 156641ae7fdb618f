"""The cluster backs itself up beside transfers, through every fault, to a place that is slow, away or hung at times.

Afterwards the backups must go on by themselves, and no short fault may have cost a moment. What the controller lists
must be there, and restore to a committed state. A RESET of the destination must release all old versions.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from itertools import count, pairwise
from random import Random

import msgspec

from shardforge.backup.archive import FORMAT, HEADER, Archive, Header, Started
from shardforge.backup.blocks import Codec
from shardforge.backup.local import LocalCluster
from shardforge.backup.plan import Selection
from shardforge.backup.recovery import restore
from shardforge.backup.schedule.record import RECORD_KEY, Record, decode_record
from shardforge.backup.schedule.rules import GRACE_SECONDS
from shardforge.backup.schedule.series import spans_of
from shardforge.backup.state import moment_of
from shardforge.errors import StorageError
from shardforge.ids import Timestamp
from shardforge.sim.clients import Client
from shardforge.sim.workloads.backups import ACCOUNTS, BackedUp, MemoryPlace, on_this_thread, operator
from shardforge.sim.workloads.moments import as_time
from shardforge.sql.session.session import Session
from shardforge.txn.store import Store

DESTINATION = "s3://simulated"
OUTAGE_SECONDS = (0.1, 3.0)
DELAY_SECONDS_MAX = 0.005
FULL_SECONDS = 2.0
WAIT_SECONDS = 15.0
"""Without faults, the controller has so long for each thing that the judge awaits."""
_HEADER = Header(FORMAT, "place")


class FlakyPlace(MemoryPlace):
    """The place at `DESTINATION`. A request takes time, and a write arrives although its sender has stopped waiting."""

    def __init__(self, places: dict[str, Callable[[], Awaitable[Archive]]], random: Random) -> None:
        super().__init__()
        self.away_until = self.hung_until = 0.0
        self.refused = ""
        """Writes fail if their names end with this, unless it is empty."""
        self.full_seconds = 0.0
        """A file of a full backup beside the others takes so long."""
        self._delay = partial(random.uniform, 0.0, DELAY_SECONDS_MAX)
        self._tokens = count()
        self._objects[HEADER] = msgspec.json.encode(_HEADER)
        places[DESTINATION] = self.archive

    async def archive(self) -> Archive:
        """The place as a process sees it that has just opened it."""
        return Archive(self, _HEADER, Codec(), on_this_thread, lambda: str(next(self._tokens)), operator())

    def steady_archive(self) -> Archive:
        """The same objects, without the faults."""
        place = MemoryPlace()
        place._objects = self._objects
        return Archive(place, _HEADER, Codec(), on_this_thread, process=operator())

    async def _reach(self) -> None:
        loop = asyncio.get_running_loop()
        await asyncio.sleep(self._delay())
        while loop.time() < self.hung_until:  # noqa: ASYNC110 - a scene may move the end
            await asyncio.sleep(0.1)
        if loop.time() < self.away_until:
            raise StorageError("the place is away")

    def _is_beside(self, backup: str) -> bool:
        started = self._objects.get(f"{backup}/started")
        return started is not None and msgspec.json.decode(started, type=Started).beside

    async def put(self, name: str, data: bytes) -> None:
        """Store an object. The answer may be lost afterwards."""
        if self.refused and name.endswith(self.refused):
            raise StorageError("the place refuses that", "42501")
        if name.endswith(".sfb") and self._is_beside(name.partition("/")[0]):
            loop = asyncio.get_running_loop()
            began = loop.time()
            while loop.time() < began + self.full_seconds:  # noqa: ASYNC110 - a scene may move the end
                await asyncio.sleep(0.1)
        try:
            await self._reach()
        except asyncio.CancelledError:
            loop = asyncio.get_running_loop()
            loop.call_at(max(loop.time(), self.hung_until) + self._delay(), self._objects.__setitem__, name, data)
            raise
        await super().put(name, data)
        await self._reach()

    async def get(self, name: str) -> bytes | None:
        """Return an object, or None if there is none."""
        await self._reach()
        return await super().get(name)

    async def names(self, prefix: str = "", start: str = "") -> dict[str, int]:
        """List the objects whose names have the prefix, from `start` on, with their sizes."""
        await self._reach()
        return await super().names(prefix, start)

    async def delete(self, names: Iterable[str]) -> None:
        """Remove those of the objects that exist."""
        await self._reach()
        await super().delete(names)


class Scheduled(BackedUp):
    """Transfers and restores, while the controller makes the backups."""

    def __init__(self) -> None:
        super().__init__()
        self._place: FlakyPlace | None = None
        self._is_set = False
        self._verdict: list[str] | None = None

    async def step(self, client: Client) -> None:
        """A transfer; now and then a fault of the place, or a restore."""
        if self._place is None:
            self._place = FlakyPlace(client.places, client.random)
            self._place.full_seconds = FULL_SECONDS
            self._archive = self._place.steady_archive()
        chance = client.random.random()
        if client.number == 0 and not self._is_set:
            await client.attempt(self._set)
        elif client.number == 0 and chance < 0.04:
            end = asyncio.get_running_loop().time() + client.random.uniform(*OUTAGE_SECONDS)
            self._place.away_until, self._place.hung_until = (end, 0.0) if chance < 0.02 else (0.0, end)
        elif client.number == 1 and chance < 0.1:
            await self._hurried(client, self._restore(client))
        else:
            source, target = client.random.sample(range(1, ACCOUNTS + 1), 2)
            await client.attempt(lambda session: self._transfer(client.time, session, source, target))

    async def _set(self, session: Session) -> None:
        await session.execute("ALTER SYSTEM SET backup.every = '1s'")
        await session.execute(f"ALTER SYSTEM SET backup.destination = '{DESTINATION}'")
        self._is_set = True

    async def judge(self, session: Session) -> list[str]:
        """Check the schedule, end it, and check what was restored."""
        if not self._is_set:
            await self._set(session)
        if self._verdict is None:
            self._verdict = await self._judge_schedule(session)
        await session.execute("ALTER SYSTEM RESET backup.destination")
        return self._verdict + await _judge_release(session) + await super().judge(session)

    async def _judge_schedule(self, session: Session) -> list[str]:
        record = await _record_after(session, await session.instance.store.coordinator.oracle.next())
        if record is None:
            return [f"no backup was made for {WAIT_SECONDS:g} s without faults"]
        there = spans_of([one for one in await self._archive.backups() if not one.beside])  # as a standby needs them
        wrong = [
            f"the moments from {before[1]} to {after[0]} are missing"
            for before, after in pairwise(there)
            if after[0] - before[1] < GRACE_SECONDS * 1e6
        ]
        for first, last in record.spans:
            if not any(start <= first and last <= end for start, end in there):
                wrong.append(f"the controller lists the moments from {first} to {last}, but the place has {there}")
        for time_us in () if wrong else sorted({end for span in record.spans for end in span}):
            name, (moment, _) = f"listed{time_us}", await moment_of(self._archive, as_time(time_us))
            if moment is not None and name not in self._restored:
                await restore(
                    LocalCluster(session.instance), self._archive, moment, 0, Selection("shardforge", "", name)
                )
                self._restored[name] = moment
        return wrong


async def _record_after(session: Session, timestamp: Timestamp) -> Record | None:
    """The controller's record, as soon as it tells of a later backup."""
    for _ in range(int(WAIT_SECONDS * 2)):
        row = await session.instance.store.coordinator.read_latest(RECORD_KEY)
        if row is not None and (record := decode_record(row)).newest > timestamp:
            return record
        await asyncio.sleep(0.5)
    return None


async def _judge_release(session: Session) -> list[str]:
    store, kept = session.instance.store, list[str]()
    assert isinstance(store, Store), "the judge writes"
    for _ in range(int(WAIT_SECONDS * 2)):
        kept = [name for name, row in (await store.protected_timestamps.rows()).items() if row.versions]
        if not kept:
            return []
        await asyncio.sleep(0.5)
    return [f"old versions are kept for {kept} after the schedule has ended"]
