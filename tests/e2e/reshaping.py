"""What the tests of splits and merges share: a cluster whose controller can be killed at a step, and a writer."""

from __future__ import annotations

import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import psycopg

from shardforge.errors import DatabaseError
from tests.e2e import tripwire
from tests.e2e.client import insist
from tests.e2e.clusters import ClusterProcesses
from tests.e2e.waiting import until

TABLES = """
    CREATE TABLE IF NOT EXISTS trickle (id int PRIMARY KEY, note text);
    CREATE TABLE IF NOT EXISTS big (id int PRIMARY KEY, filler text);
    CREATE INDEX IF NOT EXISTS big_filler ON big (substr(filler, 1, 8))
"""
BATCH = 500


@contextmanager
def three_nodes(folder: Path, settings: dict[str, str]) -> Iterator[ClusterProcesses]:
    """Nodes with tripwires, and two empty tables."""
    with ClusterProcesses(folder, settings={"SHARDFORGE_SECURITY_AUTHENTICATION": "trust", **settings}) as cluster:
        cluster.prepare = tripwire.lay_wires
        cluster.grow(3)
        insist(cluster, lambda connection: connection.execute(TABLES))
        yield cluster


def fill(cluster: ClusterProcesses, rows: int) -> None:
    """Insert rows of 400 bytes that do not compress."""
    for start in range(1, rows, BATCH):
        insert = (
            "INSERT INTO big SELECT g, (SELECT string_agg(md5((g * 100 + k)::text), '') FROM generate_series(1, 12) k)"
            f" FROM generate_series({start}, {start + BATCH - 1}) g ON CONFLICT DO NOTHING"
        )
        insist(cluster, lambda connection, insert=insert: connection.execute(insert))


def shards_of(cluster: ClusterProcesses) -> list[dict[str, Any]]:
    """The data shards."""
    return [shard for shard in cluster.status()["shards"] if shard["id"]]


class Writer:
    """Inserts rows one by one, each once, by a client that tries again; `acknowledged` is what it was told."""

    def __init__(self, cluster: ClusterProcesses) -> None:
        self.acknowledged: list[int] = []
        self.errors: list[psycopg.Error] = []
        self.over = threading.Event()
        self._cluster = cluster

    def run(self) -> None:
        highest = "SELECT coalesce(max(id), 0) FROM trickle"
        [number] = insist(self._cluster, lambda connection: connection.execute(highest).fetchone())
        while not self.over.is_set():
            try:
                with self._cluster.connect() as connection:
                    connection.execute("SET statement_timeout = '5s'")
                    while not self.over.wait(0.005):
                        number += 1
                        connection.execute("INSERT INTO trickle VALUES (%s, 'x')", (number,))
                        self.acknowledged.append(number)
            except psycopg.Error as error:
                self.errors.append(error)
                time.sleep(0.05)

    def goes_on(self) -> None:
        """Return when an INSERT that began after this call was acknowledged."""
        before = len(self.acknowledged)
        until(lambda: len(self.acknowledged) > before + 1)


@contextmanager
def writing(cluster: ClusterProcesses) -> Iterator[Writer]:
    """A writer meanwhile. Afterwards all that it was told is there, and the replicas are equal."""
    writer = Writer(cluster)
    thread = threading.Thread(target=writer.run)
    thread.start()
    try:
        writer.goes_on()
        yield writer
        writer.goes_on()
    finally:
        writer.over.set()
        thread.join()
    there = insist(cluster, lambda connection: connection.execute("SELECT id FROM trickle").fetchall())
    assert {number for (number,) in there} >= set(writer.acknowledged)
    cluster.verify()


def ask(cluster: ClusterProcesses, method: str, body: object) -> bool:
    """Ask the controller what `shardforge shard split` and `merge` ask. Return whether it has said that it is done."""
    node = cluster.nodes[cluster.controller()]
    try:
        node.ask(method, body)
    except DatabaseError:
        return False
    return True


def kill_controller_before(step: str, cluster: ClusterProcesses, writer: Writer, work: Callable[[], bool]) -> None:
    """Ask for a split or merge until the controller has died amid it. Start that node again once the others serve."""
    (cluster.folder / tripwire.WIRE).write_text(step)

    def tripped() -> list[Any]:
        assert not work(), f"it was done without the step {step}"
        return [node for node in cluster.nodes.values() if (node.folder / tripwire.WIRE).exists()]

    [killed] = until(tripped)
    (killed.folder / tripwire.WIRE).unlink()
    assert killed.ended() == -signal.SIGKILL
    writer.goes_on()
    killed.start()
    cluster.settle()
