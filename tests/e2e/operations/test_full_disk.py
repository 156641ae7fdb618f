"""Small disks filled to the last byte under load, and given space again: one node, and one of three."""

from __future__ import annotations

import asyncio
import random
import subprocess
import threading
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing, contextmanager
from pathlib import Path

import psycopg
import pytest

from shardforge.adapters.blocking import ThreadBlocking
from shardforge.adapters.clock import SystemClock
from shardforge.config import Config
from shardforge.errors import DatabaseError
from shardforge.node.space import DiskWatch
from shardforge.shard.replica.machine import StateMachine, WriteWatcher
from shardforge.storage.files import NoSpaceError
from shardforge.storage.layout import DataDirectory
from shardforge.storage.rocksdb.engine import RocksEngine
from shardforge.storage.rocksdb.memory import SharedMemory
from shardforge.txn.coordinator import Isolation
from tests.e2e.clusters import STEADY, ClusterProcesses
from tests.e2e.machines import figures, one_on_each, processes, runs
from tests.e2e.servers import ServerProcess, free_port
from tests.e2e.soaks import full_disk as full_disk_harness
from tests.e2e.soaks.full_disk import NoDiskError, fill
from tests.e2e.waiting import until
from tests.stores import LoneStore, open_store

pytestmark = pytest.mark.e2e

MEGABYTES = 80
LARGER = "200m"
RESUMED_SECONDS = 10.0


@contextmanager
def small_disk(folder: Path) -> Iterator[Path]:
    """A file system in memory. Skips the test where none can be mounted."""
    try:
        with full_disk_harness.small_disk(folder, MEGABYTES) as disk:
            yield disk
    except NoDiskError:
        pytest.skip("mounting a file system takes more rights")


def enlarge(disk: Path) -> None:
    subprocess.run(["mount", "-o", f"remount,size={LARGER}", str(disk)], check=True)


def write(connection: psycopg.Connection[tuple[object, ...]], number: int) -> None:
    connection.execute("INSERT INTO kept SELECT %s, md5(%s::text)", (number, number))


def await_refusal(connection: psycopg.Connection[tuple[object, ...]], number: int) -> int:
    """Write until there is no more room; the first number that is not there."""
    end = time.monotonic() + RESUMED_SECONDS
    while time.monotonic() < end:
        try:
            write(connection, number)
        except psycopg.errors.DiskFull:
            return number
        number += 1
    raise AssertionError("nothing is refused")


def await_writes(connection: psycopg.Connection[tuple[object, ...]], number: int) -> None:
    end = time.monotonic() + RESUMED_SECONDS
    while True:
        try:
            write(connection, number)
        except psycopg.errors.DiskFull:
            assert time.monotonic() < end, "writes do not go on"
            time.sleep(0.1)
        else:
            return


def test_a_lone_node_reads_and_deletes_on_a_full_disk_and_writes_again_when_there_is_room(tmp_path: Path) -> None:
    with small_disk(tmp_path / "disk") as disk:
        node = ServerProcess(disk)
        try:
            node.start()
            with node.connect() as connection:
                connection.execute("CREATE TABLE kept (id int PRIMARY KEY, v text)")
                connection.execute("CREATE TABLE spare AS SELECT g AS id FROM generate_series(1, 2000) g")
                for number in range(200):
                    write(connection, number)
                fill(disk)
                there = await_refusal(connection, 200)
                assert connection.execute("SELECT count(*) FROM kept").fetchone() == (there,)
                assert connection.execute("DELETE FROM kept WHERE id < 100").rowcount == 100
                connection.execute("TRUNCATE spare")
                connection.execute("DROP TABLE spare")
            node.kill()
            node.start()  # on a disk that is still full
            with node.connect() as connection:
                there = await_refusal(connection, there)
                assert connection.execute("DELETE FROM kept WHERE id < 110").rowcount == 10
                enlarge(disk)
                await_writes(connection, there)
                assert connection.execute("SELECT count(*) FROM kept").fetchone() == (there + 1 - 110,)
        finally:
            node.kill()


@pytest.mark.slow
def test_a_replica_that_is_lent_bears_a_full_disk_and_is_lent_again_when_there_is_room(tmp_path: Path) -> None:
    with small_disk(tmp_path / "disk") as disk:
        port = free_port()
        machine = ServerProcess(disk, arguments=("--processes", "2", "--metrics-port", str(port)))

        def await_loan(reader: psycopg.Connection[tuple[object, ...]]) -> None:
            def is_lent() -> bool:
                for _ in range(20):
                    reader.execute("SELECT v FROM kept WHERE id = 150")
                found = figures(port)
                return bool(found[1]["replicas_lent"] and found[2]["mirrors"])

            until(is_lent)

        try:
            machine.start()
            owner, reader = one_on_each(machine)
            with owner, reader:
                owner.execute("CREATE TABLE kept (id int PRIMARY KEY, v text)")
                owner.execute("INSERT INTO kept SELECT generate_series(0, 399), ''")
                await_loan(reader)
                fill(disk)
                assert owner.execute("DELETE FROM kept WHERE id >= 200").rowcount == 200
                there = await_refusal(owner, 200)
                assert reader.execute("SELECT count(*) FROM kept").fetchone() == (there,)
                until(lambda: not figures(port)[1]["replicas_lent"])
                assert reader.execute("DELETE FROM kept WHERE id < 100").rowcount == 100
                enlarge(disk)
                await_writes(owner, there)
                await_loan(reader)
                write(owner, there + 1)
                assert reader.execute("SELECT count(*) FROM kept").fetchone() == (there + 2 - 100,)
            children = processes(machine)
            machine.kill()
            until(lambda: not any(map(runs, children.values())))
            machine.start()
            with machine.connect() as connection:
                assert connection.execute("SELECT count(*) FROM kept").fetchone() == (there + 2 - 100,)
        finally:
            machine.kill()


@asynccontextmanager
async def store_on(disk: Path) -> AsyncIterator[LoneStore]:
    directory, blocking = DataDirectory.open(disk / "data", node_id=1, cluster_name="shardforge"), ThreadBlocking(4)
    store = await open_store(directory, Config(), SystemClock(), blocking)
    watch = DiskWatch(store.host, directory, blocking, SystemClock())
    await watch.start()
    try:
        async with asyncio.timeout(30):
            yield store
    finally:
        await watch.stop()
        await store.close()
        blocking.close()
        directory.close()


async def commit(store: LoneStore, key: bytes, value: bytes | None) -> None:
    transaction = store.coordinator.begin(Isolation.READ_COMMITTED)
    transaction.delete(key, blind=True) if value is None else transaction.put(key, value, blind=True)
    await transaction.commit()


async def test_deletes_go_on_after_a_flush_that_found_no_room(tmp_path: Path) -> None:
    """RocksDB takes no writes from then on, until 64 MB are free."""
    value = random.Random(1).randbytes(500_000)
    with small_disk(tmp_path / "disk") as disk:
        async with store_on(disk) as store:
            await commit(store, b"h kept", value)
            await commit(store, b"h gone", b"small")
            replica = store.router.shard_of(b"h kept").leader.replica
            fill(disk)
            with pytest.raises(Exception, match="No space left"):
                replica.machine.engine._database.flush(wait=True)
            await commit(store, b"h gone", None)
            assert await store.coordinator.read_latest(b"h gone") is None
            assert await store.coordinator.read_latest(b"h kept") == value
            assert replica.led_term, "it went on without a stop"


def test_an_engine_says_at_once_that_its_log_for_mirrors_has_stopped_it(tmp_path: Path) -> None:
    """RocksDB does not count that among its errors. The replica would try in vain until a flush fails too."""
    with small_disk(tmp_path / "disk") as disk, closing(RocksEngine(disk, SharedMemory(1 << 20, 1 << 20))) as engine:
        engine.begin_showing()
        fill(disk)
        with pytest.raises(NoSpaceError):
            engine.write([(b"key", b"value")])
        with pytest.raises(NoSpaceError):
            engine.write_rate()


class FillingBeforeAWrite(WriteWatcher):
    """Fills the disk when an entry is in the Raft log, and the engine is about to take it."""

    def __init__(self, machine: StateMachine, disk: Path) -> None:
        self._machine, self._disk = machine, disk

    def writing(self, index: int, keys: list[bytes], size: int) -> None:
        self.end()
        fill(self._disk)

    def end(self) -> None:
        self._machine.watcher = None


@pytest.mark.interpreted
async def test_deletes_go_on_after_the_log_for_mirrors_found_no_room(tmp_path: Path) -> None:
    """The disk is full before the loan can end. RocksDB takes no more writes after one has failed in its own log."""
    with small_disk(tmp_path / "disk") as disk:
        async with store_on(disk) as store:
            await commit(store, b"h gone", b"small")
            replica = store.router.shard_of(b"h gone").leader.replica
            replica.machine.engine.begin_showing()
            replica.machine.watcher = FillingBeforeAWrite(replica.machine, disk)
            await commit(store, b"h gone", None)
            assert await store.coordinator.read_latest(b"h gone") is None
            assert not replica.machine.engine.is_showing, "the write to that log has failed"
            await commit(store, b"h other", None)
            assert replica.led_term, "it went on without a stop"


async def test_a_value_that_finds_no_room_in_the_log_is_refused_and_keeps_nobody_waiting(tmp_path: Path) -> None:
    with small_disk(tmp_path / "disk") as disk:
        async with store_on(disk) as store:
            await commit(store, b"h gone", b"small")
            fill(disk)
            with pytest.raises(DatabaseError):
                await commit(store, b"h large", bytes(2 << 20))
            fill(disk)  # what the node has given back of its reserve
            await commit(store, b"h gone", None)
            assert await store.coordinator.read_latest(b"h large") is None


def test_a_cluster_goes_on_when_the_disk_of_its_controller_is_full(tmp_path: Path) -> None:
    cluster = ClusterProcesses(tmp_path, settings=STEADY)
    with small_disk(tmp_path / "n1") as disk:
        try:
            cluster.grow(3)
            assert cluster.controller() == 1
            with cluster.connect() as connection:
                connection.execute("CREATE TABLE kept (id int PRIMARY KEY, v text)")
            over = threading.Event()
            acknowledged: list[int] = []
            refused: set[str | None] = set()

            def load() -> None:
                number = 0
                while not over.is_set():
                    try:
                        with cluster.connect() as connection:
                            while not over.is_set():
                                number += 1
                                write(connection, number)
                                acknowledged.append(number)
                    except psycopg.Error as error:
                        refused.add(error.sqlstate)

            thread = threading.Thread(target=load)
            thread.start()
            try:
                fill(disk)
                cluster.until(lambda status: status["serving_node"] not in (None, 1))
                before = len(acknowledged)
                cluster.until(lambda _: len(acknowledged) > before + 200)
                status = cluster.status()
                assert [node["disk"] for node in status["nodes"]] == ["full", "ok", "ok"]
                assert all(shard["leader"] != 1 for shard in status["shards"])
                enlarge(disk)
                cluster.settle()
            finally:
                over.set()
                thread.join()
            assert refused <= {None, "57P01", "57P03", "40003"}, "as when a node stops"
            assert cluster.verify()["complete"]
            with cluster.connect() as connection:
                kept = {row[0] for row in connection.execute("SELECT id FROM kept").fetchall()}
            assert kept >= set(acknowledged)
        finally:
            cluster.kill()
