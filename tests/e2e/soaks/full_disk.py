"""Fills a small disk in twenty ways, slowly and within seconds, by the database and by other programs.

Each time writers must get 53100, and reads and deletes must be answered all along. When data is dropped and the other
program's files are gone, writes must go on. Nothing that was acknowledged may be missing after a kill.
It has to be allowed to mount a tmpfs.
"""

from __future__ import annotations

import random
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count
from pathlib import Path
from typing import NamedTuple

import psycopg

from tests.e2e.client import Connection
from tests.e2e.servers import ServerProcess
from tests.e2e.soaks.faults import WordError
from tests.e2e.soaks.runner import Workload

MB = 1 << 20
DISK_MB = 160
KEPT_ROWS = 5000
WAIT_SECONDS_MAX = 5.0
"""A read or delete that takes longer has waited for the disk."""
FILL_SECONDS_MAX = 180.0
RESUME_SECONDS_MAX = 60.0
OF_A_HANDOVER = {None, "57P01", "57P03", "40001", "40003"}
"""What clients of a cluster may be told while another node takes over."""


class NoDiskError(Exception):
    """This user may not mount a file system."""


@contextmanager
def small_disk(folder: Path, megabytes: int) -> Iterator[Path]:
    """A file system in memory, for at most 2,000 files."""
    folder.mkdir(parents=True)
    options = f"size={megabytes}m,nr_inodes=2000"
    if subprocess.run(["mount", "-t", "tmpfs", "-o", options, "tmpfs", str(folder)], check=False).returncode:
        raise NoDiskError
    try:
        yield folder
    finally:
        subprocess.run(["umount", "-l", str(folder)], check=True)


def fill(disk: Path, step: int = MB, pause: float = 0.0) -> None:
    """Take every free byte, as another program would."""
    with (disk / "filler").open("ab", buffering=0) as file:
        for size in (step, 4096):
            with suppress(OSError):
                while file.write(bytes(size)):
                    time.sleep(pause)


class Filling:
    """One disk, the nodes on it, and what their clients have seen."""

    def __init__(self, disk: Path, nodes: list[ServerProcess]) -> None:
        self.disk = disk
        self.nodes = nodes
        self.mistakes: list[str] = []
        self.acknowledged: set[int] = set()
        self.deleted = 0
        self.longest = 0.0
        self.over = threading.Event()
        self.threads: list[threading.Thread] = []
        self.numbers = count(1)
        self.random = random.Random(1)
        self.excused = OF_A_HANDOVER if len(nodes) > 1 else set()

    def connect(self) -> Connection:
        """A new connection, on which no statement waits for ever."""
        return psycopg.connect(self.nodes[0].dsn, autocommit=True, options="-c statement_timeout=60s")

    def beside(self, work: Callable[[], object], pause: float) -> None:
        """Repeat work on a thread until `rest`."""

        def repeat() -> None:
            while not self.over.wait(pause):
                work()

        self.threads.append(threading.Thread(target=repeat))
        self.threads[-1].start()

    def rest(self) -> None:
        """End what runs `beside`."""
        self.over.set()
        while self.threads:
            self.threads.pop().join()
        self.over.clear()

    def probe(self) -> None:
        """Read by key, count, and delete a row."""
        began, number = time.monotonic(), self.deleted + 1
        try:
            with self.connect() as connection:
                connection.execute("SELECT * FROM kept WHERE id = %s", (number,))
                connection.execute("SELECT count(*) FROM kept")
                connection.execute("SELECT id FROM filled ORDER BY id DESC LIMIT 1")
                connection.execute("DELETE FROM kept WHERE id = %s", (number,))
            self.deleted = number
        except psycopg.Error as error:
            if error.sqlstate not in self.excused:
                self.mistakes.append(f"a read or delete failed with {error.sqlstate}: {error}")
        self.longest = max(self.longest, time.monotonic() - began)

    def until_refused(self, write: Write, clients: int = 1, pause: float = 0.0) -> None:
        """Have each client write, on ever new connections, until it gets 53100."""
        end = time.monotonic() + FILL_SECONDS_MAX

        def client(_: int) -> None:
            while time.monotonic() < end:
                try:
                    with self.connect() as connection:
                        write(self, connection)
                except psycopg.errors.DiskFull:
                    return
                except psycopg.Error as error:
                    if error.sqlstate not in self.excused:
                        self.mistakes.append(f"a writer got {error.sqlstate}: {error}")
                        return
                time.sleep(pause)
            self.mistakes.append("a writer was never refused")

        with ThreadPoolExecutor(clients) as pool:
            list(pool.map(client, range(clients)))


Write = Callable[[Filling, Connection], None]

# ---- what writers do -----------------------------------------------------------------------------


def insert(size: int, rows: int, run: Filling, connection: Connection) -> None:
    numbers = [next(run.numbers) for _ in range(rows)]
    with connection.transaction(), connection.cursor() as cursor:
        cursor.executemany("INSERT INTO filled VALUES (%s, %b)", [(n, run.random.randbytes(size)) for n in numbers])
    run.acknowledged.update(numbers)


def copy(table: str, rows: int, run: Filling, connection: Connection) -> None:
    numbers = [next(run.numbers) for _ in range(rows)]
    with connection.cursor().copy(f"COPY {table} FROM STDIN".encode()) as stream:
        for number in numbers:
            stream.write(f"{number}\t{run.random.randbytes(1000).hex()}\n")
    if table == "filled":
        run.acknowledged.update(numbers)


def load_new_table(run: Filling, connection: Connection) -> None:
    table = f"more.t{next(run.numbers)}"
    connection.execute(f"CREATE TABLE {table} (id int PRIMARY KEY, body text)".encode())
    copy(table, 10_000, run, connection)


def update(run: Filling, connection: Connection) -> None:
    connection.execute("UPDATE filled SET body = %b WHERE id = 0", (run.random.randbytes(MB),))


def build_index(run: Filling, connection: Connection) -> None:
    connection.execute("CREATE INDEX ON more.indexed (body)")


def copy_table(run: Filling, connection: Connection) -> None:
    connection.execute(f"CREATE TABLE more.t{next(run.numbers)} AS SELECT * FROM more.indexed".encode())


SMALL, LARGE = partial(insert, 100, 1), partial(insert, MB, 1)

# ---- the ways to fill a disk ---------------------------------------------------------------------


def writing(write: Write, clients: int = 1, pause: float = 0.0) -> Callable[[Filling], None]:
    return lambda run: run.until_refused(write, clients, pause)


def from_a_table(write: Write) -> Callable[[Filling], None]:
    def way(run: Filling) -> None:
        with run.connect() as connection:
            connection.execute("CREATE TABLE more.indexed (id int PRIMARY KEY, body text)")
            copy("more.indexed", 5000, run, connection)
        run.until_refused(write)

    return way


def under_an_old_snapshot(run: Filling) -> None:
    with run.connect() as reader:
        reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM filled")
        run.until_refused(update)


def other_program(write: Write, step: int = MB, pause: float = 0.0) -> Callable[[Filling], None]:
    def way(run: Filling) -> None:
        filler = threading.Timer(0.5, fill, (run.disk, step, pause))
        filler.start()
        run.until_refused(write, clients=2, pause=0.01)
        filler.join()

    return way


def greedy_program(run: Filling) -> None:
    run.beside(partial(fill, run.disk), 0.02)
    run.until_refused(SMALL)


def amid_a_flush(run: Filling) -> None:
    """The last byte goes when RocksDB has begun a file, and so does all that the node gives back for it."""
    folder = run.nodes[0].data / "shards" / "shard_001" / "data"
    known = set(folder.glob("*.sst"))
    with (run.disk / "filler").open("wb") as file:
        file.write(bytes(DISK_MB // 2 * MB))

    def ambush() -> None:
        if set(folder.glob("*.sst")) - known:
            fill(run.disk, 8 * MB)

    run.beside(ambush, 0.0002)
    run.until_refused(partial(insert, 100_000, 1))


def no_more_files(run: Filling) -> None:
    with suppress(OSError):
        for number in count():
            (run.disk / f"filler.{number}").touch()
    run.until_refused(SMALL)


def restarted(way: Callable[[Filling], None]) -> Callable[[Filling], None]:
    def again(run: Filling) -> None:
        way(run)
        run.rest()
        run.nodes[0].kill()
        run.nodes[0].start()
        run.beside(run.probe, 0.05)
        way(run)

    return again


class Way(NamedTuple):
    """How a disk fills up."""

    name: str
    fill: Callable[[Filling], None]
    nodes: int = 1
    settings: dict[str, str] | None = None


WAYS = [
    Way("values of 1 MB", writing(LARGE)),
    Way("values of 1 MB slowly", writing(LARGE, pause=0.2)),
    Way("values of 1 MB from 16 clients", writing(LARGE, clients=16)),
    Way("values of 20 MB", writing(partial(insert, 20 * MB, 1))),
    Way("one value larger than the disk", writing(partial(insert, (DISK_MB + 10) * MB, 1))),
    Way("rows of 4 kB", writing(partial(insert, 4000, 100), clients=2)),
    Way("transactions of 60 MB", writing(partial(insert, MB, 60))),
    Way("updates under an old snapshot", under_an_old_snapshot),
    Way("COPY beside rows", writing(partial(copy, "filled", 10_000))),
    Way("COPY into new tables", writing(load_new_table)),
    Way("CREATE INDEX", from_a_table(build_index)),
    Way("CREATE TABLE AS", from_a_table(copy_table)),
    Way(
        "shards that split",
        writing(partial(insert, 100_000, 5), pause=0.1),
        1,
        {"SHARDFORGE_SHARDING_MAX_SHARD_SIZE": "16MB"},
    ),
    Way("another program at once", other_program(LARGE)),
    Way("another program slowly", other_program(SMALL, pause=0.05)),
    Way("another program that takes all that is freed", greedy_program),
    Way("another program amid a flush", amid_a_flush),
    Way("another program with empty files", no_more_files),
    Way("a start on a full disk", restarted(other_program(partial(insert, 100_000, 1)))),
    Way("three nodes on one disk", writing(LARGE, clients=2), 3),
]


class FullDisk(Workload):
    """The soak's one step is the name of a way."""

    def prepare(self) -> None:
        ways = {(way.name,): way for way in WAYS}
        if self.run.soak.steps not in ways:
            raise WordError(f"the step must be one of these: {'; '.join(way.name for way in WAYS)}")
        self._way = ways[self.run.soak.steps]
        self.cluster.settings |= self._way.settings or {}
        disk = small_disk(self.cluster.folder / "disk", DISK_MB * self.run.soak.nodes)
        self.cluster.folder = self.run.stack.enter_context(disk)

    def begin(self) -> None:
        filling = Filling(self.cluster.folder, self.cluster.running)
        try:
            self.run.say(f"{self._way.name}: {_fill_and_free(filling, self._way)}")
        finally:
            filling.rest()
        _check_rows(filling)
        assert not filling.mistakes, set(filling.mistakes)


def _fill_and_free(run: Filling, way: Way) -> str:
    with run.connect() as connection:
        connection.execute("CREATE SCHEMA more")
        connection.execute("CREATE TABLE kept (id int PRIMARY KEY)")
        connection.execute("INSERT INTO kept SELECT generate_series(1, %s::int)", (KEPT_ROWS,))
        connection.execute("CREATE TABLE filled (id int PRIMARY KEY, body bytea)")
        connection.execute("INSERT INTO filled VALUES (0, '')")
    run.beside(run.probe, 0.05)
    began = time.monotonic()
    way.fill(run)
    filled = time.monotonic()
    time.sleep(2)  # the clean-up runs now, and the probes go on beside it
    with run.connect() as connection:
        missing = run.acknowledged - {row[0] for row in connection.execute("SELECT id FROM filled")}
        if missing:
            run.mistakes.append(f"{len(missing)} acknowledged rows are missing")
        dropping = time.monotonic()
        connection.execute("DROP SCHEMA more CASCADE")
        run.longest = max(run.longest, time.monotonic() - dropping)
        connection.execute("DELETE FROM filled WHERE id > 0")
    run.acknowledged.clear()
    run.rest()
    for filler in run.disk.glob("filler*"):
        filler.unlink()
    run.beside(run.probe, 0.05)
    freed = time.monotonic()
    _write_again(run)
    if run.longest > WAIT_SECONDS_MAX:
        run.mistakes.append(f"a read or delete waited for {run.longest:.1f} s")
    return (
        f"53100 after {filled - began:5.1f} s, longest read and delete {run.longest:4.2f} s,"
        f" 30 MB written again after {time.monotonic() - freed:4.1f} s"
    )


def _write_again(run: Filling) -> None:
    """So much fits only if the space of what was removed has come back."""
    end = time.monotonic() + RESUME_SECONDS_MAX
    while len(run.acknowledged) < 30:
        if time.monotonic() > end:
            run.mistakes.append("writes do not go on")
            return
        try:
            with run.connect() as connection:
                LARGE(run, connection)
        except psycopg.Error as error:
            if error.sqlstate != "53100" and error.sqlstate not in run.excused:
                raise
            time.sleep(0.2)


def _check_rows(run: Filling) -> None:
    node = run.nodes[0]
    node.kill()
    node.start()
    with run.connect() as connection:
        first, rows = connection.execute("SELECT min(id), count(*) FROM kept").fetchone() or ()
        there = {row[0] for row in connection.execute("SELECT id FROM filled")}
    doubtful = bool(run.excused)  # the last delete may have had no answer
    if not any((first, rows) == (run.deleted + 1 + n, KEPT_ROWS - run.deleted - n) for n in {0, doubtful}):
        run.mistakes.append(f"{run.deleted} rows were deleted, but {rows} are left, from {first} on")
    if not run.acknowledged <= there:
        run.mistakes.append("acknowledged rows are missing after a kill")
