"""Bytes flipped in the files of one node of three, under load: found, told, and repaired without a client noticing."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import psycopg
import pytest

from shardforge.storage.wal.format import unpack_mark
from shardforge.storage.wal.recovery import segment_name
from tests.e2e.clusters import STEADY, ClusterProcesses
from tests.e2e.damage import damage_data, flip, put_aside

pytestmark = pytest.mark.e2e

SETTINGS = {
    **STEADY,
    "SHARDFORGE_RAFT_SNAPSHOT_INTERVAL_ENTRIES": "100",
    "SHARDFORGE_RAFT_MAX_LOG_ENTRIES": "2000",
    "SHARDFORGE_STORAGE_SCRUB_RATE": "1MB",
    "SHARDFORGE_STORAGE_BLOCK_CACHE_SIZE": "1MB",  # so that readers read files
    "SHARDFORGE_SHARDING_INITIAL_SHARD_COUNT": "6",  # one for each kind of file
}
ROWS = 3000


@pytest.fixture(scope="module")
def cluster(module_path: Path) -> Iterator[ClusterProcesses]:
    with ClusterProcesses(module_path, settings=SETTINGS) as made:
        made.grow(3)
        with made.connect() as connection:
            connection.execute("CREATE TABLE filled (id int PRIMARY KEY, v text)")
            connection.execute("CREATE TABLE counted (id int PRIMARY KEY, n int)")
            connection.execute("INSERT INTO counted VALUES (1, 0)")
            fill = "INSERT INTO filled SELECT g, repeat(md5(g::text), 20) FROM generate_series(%s::int, %s) g"
            for start in range(0, ROWS, 100):
                connection.execute(fill, (start, start + 99))
            for _ in range(200):
                connection.execute("UPDATE counted SET n = n + 1")
        yield made


@contextmanager
def writers(cluster: ClusterProcesses, host: int, *, read: bool = True) -> Iterator[None]:
    """One session counts, through a node that stays; it must not be told of any error."""
    over = threading.Event()
    errors: list[psycopg.Error] = []

    def count() -> None:
        try:
            with psycopg.connect(cluster.nodes[host].dsn, autocommit=True) as connection:
                while not over.is_set():
                    connection.execute("UPDATE counted SET n = n + 1 WHERE id = 1")
                    if read:
                        connection.execute("SELECT v FROM filled WHERE id = %s", (7,)).fetchone()
        except psycopg.Error as error:
            errors.append(error)

    thread = threading.Thread(target=count)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()
    assert not errors


def flip_log(folder: Path, share: float) -> Path:
    """Change a byte of the last segment, within what was synced; the rest of the file is room."""
    mark = unpack_mark((folder / "mark").read_bytes())
    assert mark is not None
    path = folder / segment_name(mark.sequence)
    flip(path, share, end=mark.offset)
    return path


def shard_of_data(cluster: ClusterProcesses) -> tuple[int, int]:
    """Its number, and who leads it."""
    shard = max(cluster.settle()["shards"], key=lambda shard: shard["id"])
    return shard["id"], shard["leader"]


def test_a_reader_finds_damage_where_the_shard_is_led_and_gets_its_rows(cluster: ClusterProcesses) -> None:
    shard, leader = shard_of_data(cluster)
    data = cluster.nodes[leader].data
    controller, before = cluster.controller(), put_aside(data)
    with (
        writers(cluster, controller),
        psycopg.connect(cluster.nodes[controller].dsn, autocommit=True) as connection,
    ):

        def read() -> None:
            assert connection.execute("SELECT count(*), sum(length(v)) FROM filled").fetchone() == (ROWS, 640 * ROWS)

        damage_data(cluster, data, shard, read)
        cluster.until(lambda _: put_aside(data) > before)
        cluster.settle()
        assert cluster.verify()["complete"]


def test_writes_go_on_when_a_compaction_finds_damage_where_the_shard_is_led(cluster: ClusterProcesses) -> None:
    shard, leader = shard_of_data(cluster)
    data = cluster.nodes[leader].data
    before = put_aside(data)
    with writers(cluster, cluster.controller(), read=False):
        damage_data(cluster, data, shard)
        cluster.until(lambda _: put_aside(data) > before)
        cluster.settle()
        assert cluster.verify()["complete"]


@pytest.mark.slow
@pytest.mark.parametrize("files", ["data/*.sst", "data/MANIFEST-*", "wal"])
def test_the_controller_repairs_the_catalog_and_goes_on_leading(cluster: ClusterProcesses, files: str) -> None:
    controller = cluster.controller()
    other = next(number for number in cluster.nodes if number != controller)
    folder = cluster.nodes[controller].data / "shards/shard_000"

    def repaired(status: dict[str, Any]) -> int:
        return len(status["nodes"][controller - 1]["repaired"])

    before = repaired(cluster.status())
    with writers(cluster, controller), writers(cluster, other):
        if files == "wal":
            flip_log(folder / files, 0.5)
        elif files.endswith(".sst"):
            damage_data(cluster, cluster.nodes[controller].data, 0)
        else:
            for path in folder.glob(files):
                flip(path)
        cluster.until(lambda status: repaired(status) > before)
        assert cluster.controller() == controller
        assert cluster.verify()["complete"]


@pytest.mark.slow
def test_damage_that_nobody_asks_for_is_found_in_the_background(cluster: ClusterProcesses) -> None:
    shard, leader = shard_of_data(cluster)
    follower = next(number for number in cluster.nodes if number not in (leader, cluster.controller()))
    data = cluster.nodes[follower].data
    before = put_aside(data)
    with writers(cluster, cluster.controller()):
        damage_data(cluster, data, shard)
        cluster.until(lambda _: put_aside(data) > before)
        cluster.settle()
        assert cluster.verify()["complete"]


def test_a_start_finds_damage_in_files_of_every_kind(cluster: ClusterProcesses) -> None:
    controller = cluster.controller()
    victim = next(number for number in cluster.nodes if number != controller)
    node = cluster.nodes[victim]
    with writers(cluster, controller):
        node.kill()
        folders = sorted(node.data.glob("shards/shard_*"), key=lambda path: len(list(path.glob("data/*.sst"))))
        *_, logged, cut_off, marked, described, manifest, filled = folders
        files = [filled, next(manifest.glob("data/MANIFEST-*"))]
        # All data files: what a compaction or its kill left over is removed unread.
        for path in (*filled.glob("data/*.sst"), files[1]):
            flip(path)
        files += [flip_log(logged / "wal", 0.5), flip_log(cut_off / "wal", 0.999)]
        repaired = [described / "metadata.toml", marked / "wal" / "mark"]
        for path in repaired:
            flip(path, 0.5)
        node.start()
        status = cluster.status()
        # All but the bytes amid a file of data, which are found when somebody reads them.
        assert status["under_replicated_shards"] >= len(files) - 1, "it tells the truth from the first moment on"
        names = [str(path.relative_to(node.data)) for path in (*files, *repaired)]
        cluster.until(lambda status: all(name in str(status["nodes"][victim - 1]["repaired"]) for name in names[-2:]))
        log = node.data / "logs" / "error.log"
        cluster.until(lambda _: all(name in log.read_text() for name in names))
        cluster.settle()
        assert cluster.verify()["complete"]
    events = str(cluster.status()["events"])
    assert [name for name in names if name not in events] == []
