"""TPC-C on three real nodes whose controller is lost: no error but a lost connection, and the books balance."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import asyncpg
import pytest

from bench.tpcc.consistency import CONDITIONS, broken_conditions
from bench.tpcc.loading import load
from bench.tpcc.results import Results
from bench.tpcc.schema import Scale
from bench.tpcc.terminals import Load, run
from tests.e2e.clusters import STEADY, ClusterProcesses
from tests.e2e.partitions import Network, partitionable, read_only

pytestmark = pytest.mark.e2e

SCALE = Scale(warehouses=2, items=150, customers=12)
SETTINGS = {
    **STEADY,
    "SHARDFORGE_SHARDING_INITIAL_SHARD_COUNT": "3",
    "SHARDFORGE_SECURITY_AUTHENTICATION": "trust",
}
SEED = 11
TERMINALS = 6
BEFORE_SECONDS = 2.5
LOAD_SECONDS = 9.0
CONNECT_SECONDS_MAX = 2.0
ANSWER_SECONDS_MAX = 20.0
"""A statement that takes as long hangs: that is an error, as a terminal sees it."""
AGAIN_SECONDS = 0.1

Connect = Callable[[], Awaitable[Any]]


class Loaded(NamedTuple):
    """Three nodes with the tables of TPC-C."""

    cluster: ClusterProcesses
    network: Network
    constant: int
    """What its customers' names were drawn with."""


@pytest.fixture(scope="module")
def loaded(module_path: Path) -> Iterator[Loaded]:
    with partitionable() as network:
        cluster = ClusterProcesses(module_path, network=network, settings=SETTINGS)
        try:
            cluster.grow(3)
            yield Loaded(cluster, network, asyncio.run(_load(_connector(cluster))))
        finally:
            cluster.kill()


async def _load(connect: Connect) -> int:
    connection = await connect()
    constant = await load(connection, SCALE, Random(SEED), foreign_keys=True)
    assert not await broken_conditions(connection, SCALE), "as loaded"
    await connection.close()
    return constant


@pytest.mark.slow
@pytest.mark.parametrize("isolation", ["read_committed", "serializable"])
def test_killing_the_controller_leaves_all_twelve_conditions(loaded: Loaded, isolation: str) -> None:
    def kill() -> None:
        controller = loaded.cluster.nodes[loaded.cluster.controller()]
        controller.kill()
        controller.start()

    _check(loaded, kill, isolation)


@pytest.mark.slow
def test_cutting_the_controller_off_leaves_all_twelve_conditions(loaded: Loaded) -> None:
    def cut() -> None:
        cluster, network = loaded.cluster, loaded.network
        controller = cluster.controller()
        network.cut_off(controller, set(cluster.nodes) - {controller})
        read_only(cluster.nodes[controller]).close()
        network.heal()

    _check(loaded, cut, "read_committed")


def _check(loaded: Loaded, disturb: Callable[[], None], isolation: str) -> None:
    term = _meta_term(loaded.cluster)
    results, broken = asyncio.run(_survive(loaded, disturb, isolation))
    assert not results.errors, results.lines()
    assert results.transactions, results.lines()
    assert not broken, broken
    assert _meta_term(loaded.cluster) > term, "the leadership was lost, whether a terminal has felt that or not"
    loaded.cluster.verify()


def _meta_term(cluster: ClusterProcesses) -> int:
    return int(next(shard["term"] for shard in cluster.settle()["shards"] if shard["id"] == 0))


def _connector(cluster: ClusterProcesses) -> Connect:
    hosts = [node.host for node in cluster.nodes.values()]
    ports = [node.port for node in cluster.nodes.values()]

    async def connect() -> Any:
        return await asyncpg.connect(
            host=hosts,
            port=ports,
            user="shardforge",
            database="shardforge",
            timeout=CONNECT_SECONDS_MAX,
            command_timeout=ANSWER_SECONDS_MAX,
            target_session_attrs="read-write",
        )

    return connect


async def _survive(loaded: Loaded, disturb: Callable[[], None], isolation: str) -> tuple[Results, dict[int, str]]:
    connect = _connector(loaded.cluster)
    how = Load(LOAD_SECONDS, TERMINALS, isolation=isolation, seed=SEED, survives=True)
    running = asyncio.create_task(run(connect, SCALE, how, loaded.constant))
    await asyncio.sleep(BEFORE_SECONDS)
    await asyncio.to_thread(disturb)
    results = await running
    return results, await _judge(connect)


async def _judge(connect: Connect) -> dict[int, str]:
    """The conditions that do not hold; a node that comes back may take the lead once more meanwhile."""
    while True:
        with contextlib.suppress(OSError, TimeoutError, asyncpg.PostgresError):
            connection = await connect()
            try:
                return await broken_conditions(connection, SCALE)
            finally:
                connection.terminate()
        await asyncio.sleep(AGAIN_SECONDS)


def test_there_are_twelve_conditions() -> None:
    assert list(CONDITIONS) == list(range(1, 13))
