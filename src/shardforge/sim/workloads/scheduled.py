"""Runs scheduled backups during transfers and faults, to a destination that is sometimes slow, unavailable or hung.

Afterwards the backups must resume automatically. A short fault must not leave a gap in the recovery points, or make the
controller abandon a full backup. Every recovery point that the controller lists must exist and restore to a committed
state. Once `backup.destination` is reset, the cluster must stop retaining old row versions for backups.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from fnmatch import fnmatch
from functools import partial
from itertools import count, pairwise
from random import Random

import msgspec

from shardforge.backup.archive import Archive
from shardforge.backup.blocks import Codec
from shardforge.backup.header import FORMAT, Header
from shardforge.backup.layout import HEADER
from shardforge.backup.local import LocalCluster
from shardforge.backup.omissions import Omitted
from shardforge.backup.plan import Selection
from shardforge.backup.recovery import restore
from shardforge.backup.schedule.job import back_up_now
from shardforge.backup.schedule.record import RECORD_KEY, Record, decode_record
from shardforge.backup.schedule.rules import GRACE_SECONDS
from shardforge.backup.schedule.series import spans_of
from shardforge.backup.started import Started
from shardforge.backup.state import moment_of
from shardforge.errors import StorageError
from shardforge.ids import Timestamp
from shardforge.shard.timeline.timeline import Timeline
from shardforge.sim.clients import Client
from shardforge.sim.workloads.backups import BackedUp, MemoryDestination, on_this_thread, operator
from shardforge.sim.workloads.moments import as_time
from shardforge.sql.session.session import Session
from shardforge.txn.store import Store

DESTINATION = "s3://simulated"
END_SCHEDULE = "ALTER SYSTEM RESET backup.destination"
EVERY_SECONDS = (1, 12, 12)
"""The backup intervals to choose from.

The long one exceeds the timeouts that a run may have shortened. It is used only if `Options.patience` has extended the
checks' timeouts.
"""
OUTAGE_SECONDS = (0.1, 3.0)
DELAY_SECONDS_MAX = 0.005
FULL_SECONDS = 2.0
WAIT_SECONDS = 15.0
"""The timeout for each event that the final check waits for, once there are no faults."""
_HEADER = Header(FORMAT, "place")


class FlakyDestination(MemoryDestination):
    """The simulated object store at `DESTINATION`.

    Requests have latency, and a write takes effect even if its sender stopped waiting.
    """

    def __init__(self, places: dict[str, Callable[[], Awaitable[Archive]]], random: Random) -> None:
        super().__init__()
        self.away_until = self.hung_until = 0.0
        self.refused = ""
        """If not empty, writes to names with this suffix fail."""
        self.full_seconds = 0.0
        """The time that it takes to write one file of a backup in `fulls`."""
        self.fulls: dict[str, Started] = {}
        """The full backups that run in the background while the regular backups continue, by name."""
        self.written: set[str] = set()
        """The names of all objects for which a write was attempted."""
        self._delay = partial(random.uniform, 0.0, DELAY_SECONDS_MAX)
        self._tokens = count()
        self._objects[HEADER] = msgspec.json.encode(_HEADER)
        places[DESTINATION] = self.archive

    async def archive(self) -> Archive:
        """Return the archive as a process sees it after opening the destination."""
        return Archive(self, _HEADER, Codec(), on_this_thread, lambda: str(next(self._tokens)), operator())

    def reliable_archive(self) -> Archive:
        """Return an archive over the same objects, without faults."""
        destination = MemoryDestination()
        destination._objects = self._objects
        return Archive(destination, _HEADER, Codec(), on_this_thread, process=operator())

    def fail(self, random: Random) -> None:
        """Become unavailable or hang for a while."""
        end = asyncio.get_running_loop().time() + random.uniform(*OUTAGE_SECONDS)
        self.away_until, self.hung_until = random.choice(((end, 0.0), (0.0, end)))

    async def _reach(self) -> None:
        loop = asyncio.get_running_loop()
        await asyncio.sleep(self._delay())
        while loop.time() < self.hung_until:  # noqa: ASYNC110 - a test can change the deadline
            await asyncio.sleep(0.1)
        if loop.time() < self.away_until:
            raise StorageError("the place is away")

    async def put(self, name: str, data: bytes) -> None:
        """Store an object. The response can be lost afterwards."""
        if self.refused and name.endswith(self.refused):
            raise StorageError("the place refuses that", "42501")
        self.written.add(name)
        backup, _, file = name.partition("/")
        if file == "started" and (started := msgspec.json.decode(data, type=Started)).beside:
            self.fulls[backup] = started
        if file.endswith(".sfb") and backup in self.fulls:
            loop = asyncio.get_running_loop()
            began = loop.time()
            while loop.time() < began + self.full_seconds:  # noqa: ASYNC110 - a test can change the deadline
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

    async def part(self, name: str, start: int, length: int) -> bytes:
        """Return `length` bytes of an object, starting at `start`."""
        await self._reach()
        return await super().part(name, start, length)

    async def names(self, prefix: str = "", start: str = "") -> dict[str, int]:
        """List the objects with the prefix, starting at `start`, with their sizes."""
        await self._reach()
        return await super().names(prefix, start)

    async def delete(self, names: Iterable[str]) -> None:
        """Delete the objects, ignoring those that do not exist."""
        await self._reach()
        await super().delete(names)


async def set_schedule(every_seconds: int, keep: str, session: Session) -> None:
    """Configure scheduled backups to `DESTINATION`."""
    for key, value in (("every", f"{every_seconds}s"), ("keep", keep), ("destination", DESTINATION)):
        await session.execute(f"ALTER SYSTEM SET backup.{key} = '{value}'")


class Scheduled(BackedUp):
    """Runs transfers and restores while the controller takes the backups."""

    def __init__(self) -> None:
        super().__init__()
        self._place: FlakyDestination | None = None
        self._wait_seconds = WAIT_SECONDS
        self._last_step_us = 0
        self._verdict: list[str] | None = None

    async def step(self, client: Client) -> None:
        """Run a step of the `backup` workload. The first step also sets the schedule."""
        if self._place is None:
            self._place, self._time = FlakyDestination(client.places, client.random), client.time
            self._place.full_seconds = FULL_SECONDS
            self._archive = self._place.reliable_archive()
            self._wait_seconds *= client.patience
            every = client.random.choice(EVERY_SECONDS) if client.patience > 1 else EVERY_SECONDS[0]
            await client.insist(partial(set_schedule, every, "30d"))
        await super().step(client)
        self._last_step_us = client.time.now_us()

    async def _operate(self, client: Client) -> None:
        if self._place is not None and client.random.random() < 0.25:
            self._place.fail(client.random)

    async def judge(self, session: Session) -> list[str]:
        """Check the schedule and the restores, and disable the schedule."""
        if self._verdict is None:
            self._verdict = await self._check_schedule(session) or self._given_up() + await super().judge(session)
        await session.execute(END_SCHEDULE)
        return self._verdict + await _check_release(session)

    async def _back_up_a_dump(self, session: Session) -> Timestamp:
        moment = await self._dump(session)
        await back_up_now(session.instance)
        return moment

    def _given_up(self) -> list[str]:
        """Report the full backups that were abandoned.

        A full backup that has started to write a file must resume after an interruption, instead of being replaced by a
        new one.
        """
        assert self._place is not None, "a client has made it"
        written = self._place.written
        return [
            f"the full backup {name} was given up"
            for name, started in sorted(self._place.fulls.items())[:-1]
            if f"{name}/manifest" not in written and any(fnmatch(one, f"{name}/*.sfb") for one in written)
            # Versions that grew older than this during the faults may have been released because a disk was full.
            if self._last_step_us - Timeline(started.timeline).time_of(started.wanted.since) < GRACE_SECONDS * 1e6
            if not self._time.misled
        ]

    async def _check_schedule(self, session: Session) -> list[str]:
        record = await _record_after(session, await session.coordinator.oracle.next(), self._wait_seconds)
        if record is None:
            return [f"no backup was made for {self._wait_seconds:g} s without faults"]
        there = spans_of([one for one in await self._archive.backups() if not one.beside])  # as a standby requires
        anomalies = [
            f"the moments from {before[1]} to {after[0]} are missing"
            for before, after in pairwise(there)
            if after[0] - before[1] < GRACE_SECONDS * 1e6
        ]
        for first, last in record.spans:
            if not any(start <= first and last <= end for start, end in there):
                anomalies.append(f"the controller lists the moments from {first} to {last}, but the place has {there}")
        for time_us in () if anomalies else sorted({end for span in record.spans for end in span}):
            name, (timestamp, _) = f"listed{time_us}", await moment_of(self._archive, as_time(time_us))
            if timestamp is not None and name not in self._restored:
                selection, accept = Selection("shardforge", "", name), [Omitted.SUBSCRIPTIONS, Omitted.INDEXES]
                await restore(LocalCluster(session.instance), self._archive, timestamp, 0, selection, accept=accept)
                self._restored[name] = timestamp
        return anomalies


async def _record_after(session: Session, timestamp: Timestamp, seconds: float) -> Record | None:
    """Return the controller's backup record once it lists a backup after `timestamp`, or None on timeout."""
    for _ in range(int(seconds * 2)):
        row = await session.instance.store.coordinator.read_latest(RECORD_KEY)
        if row is not None and (record := decode_record(row)).newest > timestamp:
            return record
        await asyncio.sleep(0.5)
    return None


async def _check_release(session: Session) -> list[str]:
    store, retained = session.instance.store, list[str]()
    assert isinstance(store, Store), "the judge writes"
    for _ in range(int(WAIT_SECONDS * 2)):
        rows = await store.protected_timestamps.rows()
        retained = [name for name, row in rows.items() if row.versions and name.startswith(_HEADER.place)]
        if not retained:
            return []
        await asyncio.sleep(0.5)
    return [f"old versions are kept for {retained} after the schedule has ended"]
