"""Two simulated clusters of one node each, of which one follows the other."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import aclosing, contextmanager
from typing import Any
from unittest.mock import patch

from shardforge.backup import creation, state
from shardforge.backup.archive import Archive, Backup
from shardforge.backup.local import LocalCluster
from shardforge.backup.standby import applying
from shardforge.backup.standby.record import Record, ask_promotion, read_record, wait_for_promotion
from shardforge.backup.standby.roles import Roles
from shardforge.shard.oracle.timestamps import WINDOW_US
from shardforge.sim.clients import rows_of
from shardforge.sim.cluster import SimNode, end_all
from shardforge.sim.disks import SimDisk
from shardforge.sim.run import play
from shardforge.sim.truth import broken_constraints, differences, dump, leftovers
from shardforge.sim.workloads.backups import memory_archive
from shardforge.sim.world import World
from shardforge.versions import NEWEST

Scene = Callable[["Pair"], Awaitable[None]]
PRIMARY, STANDBY = 0, 1


class Pair:
    """A first cluster and a standby of one node each, and their place."""

    def __init__(self, *, streaming: bool, standbys: int = 1) -> None:
        self.archive = memory_archive()
        self.seen: Any = self.archive.place
        """The place as the standby reaches it."""
        self.worlds = worlds = World(1), World(2)
        worlds[1].places["/place"] = worlds[1].places["/new"] = self.open
        self.nodes = [SimNode(worlds[0], 1, 1)]
        self.nodes += [SimNode(worlds[1], n + 1, standbys, streaming=streaming) for n in range(standbys)]

    async def open(self, *_: str) -> Archive:
        archive = self.archive
        return Archive(self.seen, archive.header, archive.codec, archive.run, archive.token)

    async def start(self) -> None:
        for node in self.nodes:
            node.start()
        while not all(node.serves for node in self.nodes):  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        self.first, self.standby = (node.session() for node in self.nodes[:2])

    def snapshot(self, side: int) -> SimDisk:
        return self.nodes[side].disk.crash()

    async def restart(self, side: int, snapshot: SimDisk | None = None, *, recovered: bool = False) -> None:
        """Crash a node, and start it on its disk or on a snapshot. `recovered`: its cluster gets another id."""
        node = self.nodes[side]
        await node.crash()
        if snapshot is not None:
            node.disk = snapshot.crash()
            await asyncio.sleep(2 * WINDOW_US / 1e6)  # the clock passes the timestamps of the lost history
        if recovered:
            node.disk.directory.found_new_cluster(NEWEST)
        node.start()
        while not node.serves:  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        setattr(self, "first" if side == PRIMARY else "standby", node.session())

    @property
    def roles(self) -> Roles:
        return Roles(self.standby.instance, self.open)

    @property
    def status(self) -> Any:
        return self.nodes[STANDBY].node.operations.standby.status()["standby"]

    async def run(self, script: str) -> None:
        for statement in script.split(";"):
            await self.first.execute(statement)

    async def back_up(self, **options: Any) -> Backup:
        return await creation.create(
            LocalCluster(self.first.instance), self.archive, **{"keep_seconds": 600.0, **options}
        )

    async def follow(self, delay_seconds: float = 0.0) -> None:
        await self.roles.follow("/place", "", delay_seconds)

    async def moment(self) -> int:
        oracle = self.first.coordinator.oracle
        return oracle.timeline.time_of(await oracle.next())

    async def reader(self, query: str) -> Any:
        """A client of the standby that has read, and stays in its transaction."""
        reader = self.nodes[1].connect()
        await reader.log_in()
        await reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        await reader.execute(query)
        return reader

    async def until(self, holds: Callable[[Record], object]) -> Record:
        async with asyncio.timeout(60):
            while not holds(record := await read_record(self.standby.coordinator)):  # noqa: ASYNC110
                await asyncio.sleep(0.2)
        return record

    async def pass_on(self, script: str, **options: Any) -> None:
        """Run statements at the first cluster, and wait until the standby has them."""
        await self.run(script)
        backup = await self.back_up(**options)
        record = await self.until(lambda record: record.applied == backup.until or record.error)
        assert not record.error

    async def pass_on_the_purge(self) -> None:
        """The first cluster purges what a backup has seen dropped, and the next backup tells that."""
        await self.pass_on("SELECT 1")
        await leftovers(self.first.instance)
        await self.pass_on("SELECT 1")

    async def assert_same(self, *queries: str) -> None:
        for query in queries:
            assert await rows_of(self.standby, query) == await rows_of(self.first, query), query

    async def assert_equal(self) -> None:
        """Both clusters have the same relations and rows, and the standby's indexes fit them."""
        assert not (found := await differences((await dump(self.first))[1], self.standby)), found
        await self.assert_same(
            "SELECT oid, relname FROM pg_class WHERE relnamespace = 'public'::regnamespace ORDER BY 1"
        )
        assert await broken_constraints(self.standby) == []

    async def promote(self, to_us: int = 0, *, now: bool = False) -> Record:
        await ask_promotion(self.standby.coordinator, to_us, now=now)
        async with asyncio.timeout(20):
            last = await wait_for_promotion(self.standby.instance)
        await self.roles.promote()  # it only allows the writes
        return last


def on_a_pair(scene: Scene, *, streaming: bool = True, standbys: int = 1) -> Callable[[], None]:
    async def run() -> None:
        pair = Pair(streaming=streaming, standbys=standbys)
        try:
            await pair.start()
            await scene(pair)
        finally:
            await end_all(pair.nodes)

    def test() -> None:
        assert not (mistakes := play(0, run)), mistakes

    return test


@contextmanager
def slowed(seconds: float) -> Iterator[asyncio.Event]:
    """Let a step's transaction take a while, as if its backup were large. The event tells that it has begun."""
    reading, has_begun = state.Changes.versions, asyncio.Event()

    async def versions(changes: state.Changes, spans: Any) -> Any:
        async with aclosing(reading(changes, spans)) as parts:
            async for part in parts:
                yield part
                if spans is applying._ROWS:
                    has_begun.set()
                    await asyncio.sleep(seconds)

    with patch.object(state.Changes, "versions", versions):
        yield has_begun
