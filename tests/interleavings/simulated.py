"""A stage on a simulated cluster, where waiting costs no time."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace

from shardforge.config import Config
from shardforge.errors import DatabaseError
from shardforge.sim.cluster import end_all
from shardforge.sim.driver import Driver
from shardforge.sim.run import play
from shardforge.txn.deadlock import SEARCH_SECONDS
from tests.interleavings.playing import Answer, Stage
from tests.sim.scenes import Cluster

DELAY_SECONDS = 0.0001
"""Of messages and disks. The nodes' periodic jobs cost processor time for each virtual second."""
QUIET_SECONDS = 0.02
SILENCE_SECONDS = 3


class Simulated(Stage):
    def __init__(self, cluster: Cluster) -> None:
        super().__init__()
        self._cluster = cluster
        self._drivers: dict[str, Driver] = {}
        self._running: dict[str, asyncio.Task[Answer]] = {}

    async def send(self, client: str, sql: str) -> None:
        if client not in self._drivers:
            self._drivers[client] = (await self._cluster.session(int(client[1]))).driver
        self._running[client] = asyncio.create_task(_answer(self._drivers[client], sql))

    async def settle(self) -> dict[str, Answer]:
        nodes, silence = self._cluster.nodes, 0.0
        pending = set(self._running.values())
        while pending and silence < SILENCE_SECONDS:
            done, pending = await asyncio.wait(pending, timeout=QUIET_SECONDS)
            silence = 0.0 if done else silence + QUIET_SECONDS
            # A deadlock over several nodes is found only by a periodic search.
            enough = 3 * SEARCH_SECONDS if len(pending) > 1 and len(nodes) > 1 else QUIET_SECONDS
            if silence >= enough and sum(len(node.store.coordinator.waits) for node in nodes) >= len(pending):
                break
        ended = [client for client, task in self._running.items() if task.done()]
        return {client: self._running.pop(client).result() for client in ended}


async def _answer(driver: Driver, sql: str) -> Answer:
    command, _, lines = sql.partition("\n")
    try:
        if lines:
            return Answer(await driver.copy_in(command, [lines.encode()]))
        if command.startswith("COPY"):
            data, tag = await driver.copy_out(command)
            return Answer.of_copy(command, tag, data)
        rows, tag = await (driver.execute_script(sql) if ";" in sql else driver.execute(sql))
    except DatabaseError as error:
        return Answer(error.sqlstate)
    return Answer.of(tag, rows)


def _by_ranges(config: Config) -> Config:
    return replace(config, sharding=replace(config.sharding, strategy="range", initial_shard_count=1))


def simulate(work: Callable[[Stage], Awaitable[None]], *, one_node: bool) -> list[str]:
    """Run work on a node with one shard, or on three with hashed tables in two. Return the nodes' internal errors."""

    async def whole() -> None:
        cluster = Cluster(0, 1, 1, configure=_by_ranges) if one_node else Cluster(0, 3, 2)
        cluster.world.weather.delay_seconds = cluster.world.weather.disk_seconds = DELAY_SECONDS
        try:
            await cluster.begin()
            await work(Simulated(cluster))
        finally:
            await end_all(cluster.nodes)

    return play(0, whole)
