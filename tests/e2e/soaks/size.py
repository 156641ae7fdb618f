"""Every long job over a table that is far larger than the node's memory, beside a client that works by key.

A machine with 4 GB of memory loads the table, indexes it, gives it a column and a foreign key, is killed, backed up,
changed, and backed up again. An empty machine restores the backups, and its rows are compared. Then two machines join
one that has a third of the data. Its shard is split, moved, damaged, repaired and merged again, and a machine is killed
amid the repair and amid the merge. Each copy is deleted as soon as no later step needs it.

The folder keeps data and figures, so the steps can be run singly. Without `steps`, those run that have no figure.
The steps from `join` on need one run, because a new run gives all machines other ports.
A figure is the processor time of nodes, workers and commands, until they have come to rest. The soak fails if the
client has waited for too much of a node's work, if a node has passed its memory, or if a gigabyte has cost much more
than in the next smaller run of the folder.
"""

from __future__ import annotations

import json
import random
import resource
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import asdict, dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import psycopg

from bench.servers import children_of, cpu_ticks
from shardforge.cli.processes import data_shards
from tests.e2e.damage import damage_data, put_aside
from tests.e2e.machines import processes, runs
from tests.e2e.servers import ServerProcess
from tests.e2e.soaks.faults import WordError
from tests.e2e.soaks.resources import MB, disk_of, limit_memory, peak_memory, pids_of
from tests.e2e.soaks.runner import Workload
from tests.e2e.waiting import until

MEMORY = 4096 * MB
ROW_BYTES = 1000
ROWS_A_WRITE = 1000
ACCOUNTS = 50_000
CHANGED_ONE_IN = 100
WAIT_SECONDS_MAX = 0.5
GROWTH_MAX = 1.5
NOISE_SECONDS = 2.0
"""A step may take this much more than its size explains."""
PAUSE_SECONDS = 0.1
REST_SECONDS, REST_SHARE, REST_SECONDS_MAX = 2.0, 0.1, 600
"""The machines rest when each has taken no more than this share of a core for a while, the client's work included."""
ON_THREE = ("split", "move", "repair", "merge", "verify")
STEPS = (
    *("load", "index", "column", "foreign_key", "kill", "backup", "change", "backup_again", "scan"),
    *("restore", "compare", "load_third", "join", *ON_THREE),
)
MERGES_MAX = 3
"""A kill may end a merge, and so may the change of a leader after it."""
MERGING_SECONDS = 2.0
EMPTY_STARTS = ("load", "restore", "load_third")
"""These steps begin with an empty data directory."""
BESIDE = "beside"
"""The client's database during the restore, whose own database must be empty."""
STEP_SECONDS_MAX = 4 * 3600
TICKS = 100
_MD5 = "md5(concat_ws(',', id, account, amount, state, note))"
DIGEST = f"SELECT count(*), sum(('x' || left({_MD5}, 8))::bit(32)::int) FROM events"


@dataclass
class Notes:
    """What one step tells the later ones."""

    gigabytes: float
    visits: int = 0
    """The client's acknowledged updates of `accounts`."""
    backed_up_visits: tuple[int, int] = (0, 0)
    """That count when the second backup began, and when it ended."""
    digest: str = ""
    figures: dict[str, dict[str, float]] = field(default_factory=dict)


def processor_seconds(pid: int) -> float:
    """The time of a process and of all its descendants, those that have ended too."""
    with suppress(FileNotFoundError, ProcessLookupError):
        return cpu_ticks(Path(f"/proc/{pid}/stat").read_text()) / TICKS + sum(map(processor_seconds, children_of(pid)))
    return 0.0


def loop_seconds(pid: int) -> float:
    """The processor time of the thread that runs SQL."""
    return int(Path(f"/proc/{pid}/task/{pid}/schedstat").read_text().split()[0]) / 1e9


def pids_of_machine(machine: ServerProcess) -> list[int]:
    """The processes that are nodes."""
    assert machine.process is not None
    return list(processes(machine).values()) or [machine.process.pid]


class LongJobs(Workload):
    """A table of `size` megabytes. The soak starts no node, because the steps need different data directories."""

    def prepare(self) -> None:
        soak = self.run.soak
        if soak.nodes or not set(soak.steps) <= set(STEPS):
            raise WordError(f"it starts its own nodes, and the steps are {', '.join(STEPS)}")
        self._folder = self.cluster.folder / str(soak.size)
        self._notes_file = self._folder / "notes.json"
        self.notes = read_notes(self._notes_file) if self._notes_file.exists() else Notes(soak.size / 1000)
        self.rows = soak.size * 1_000_000 // ROW_BYTES
        self.node = self.cluster.nodes[0] = ServerProcess(self._folder, settings=soak.variables)
        limit_memory(self.node, MEMORY, self.run.stack)
        self.cluster.folder = self._folder / "joining"
        self.cluster.patience_seconds = STEP_SECONDS_MAX
        self.cluster.settings["SHARDFORGE_CLUSTER_MEMORY"] = f"{MEMORY // MB}MB"
        self._client_database: str | None = None
        self._event_rows = 0
        """The rows of `events` that the client can use in this step."""
        self._command_seconds = self._longest_wait = 0.0

    def begin(self) -> None:
        chosen = self.run.soak.steps or set(STEPS) - self.notes.figures.keys()
        for name in sorted(chosen, key=STEPS.index):
            self._measure(name)
        self.cluster.kill()
        if "verify" in chosen:
            for folder in (self.node.data, self.cluster.folder):
                shutil.rmtree(folder)

    def end(self) -> None:
        others = sorted(map(read_notes, self._folder.parent.glob("*/notes.json")), key=lambda one: -one.gigabytes)
        smaller = next((one for one in others if one.gigabytes < self.notes.gigabytes), None)
        assert not (missed := list(misses(self.notes, smaller))), missed

    # ---- steps -----------------------------------------------------------------------------------

    def load(self, rows: int = 0) -> None:
        rows, draw = rows or self.rows, random.Random(1)
        self._ask("CREATE TABLE events (id bigint PRIMARY KEY, account int, amount int, seen int, note text)")
        with self.node.connect() as connection, connection.cursor().copy("COPY events FROM STDIN") as copy:
            for first in range(0, rows, ROWS_A_WRITE):
                numbers = range(first, min(first + ROWS_A_WRITE, rows))
                notes = (draw.randbytes(ROW_BYTES // 2).hex() for _ in numbers)
                copy.write(
                    "".join(f"{n}\t{n * 7 % ACCOUNTS}\t0\t0\t{note}\n" for n, note in zip(numbers, notes, strict=True))
                )

    def index(self) -> None:
        self._ask("CREATE INDEX CONCURRENTLY ON events (account)")
        assert self._ask("SELECT count(*) FROM events WHERE account = 0") == (len(range(0, self.rows, ACCOUNTS)),)

    def column(self) -> None:
        self._ask("ALTER TABLE events ADD COLUMN state text NOT NULL DEFAULT 'new'")

    def foreign_key(self) -> None:
        self._ask("ALTER TABLE events ADD CONSTRAINT owner FOREIGN KEY (account) REFERENCES accounts NOT VALID")
        self._ask("ALTER TABLE events VALIDATE CONSTRAINT owner")

    def kill(self) -> None:
        """Its figure is that of the start afterwards."""
        with self._client():
            visits = self.notes.visits
            while self.notes.visits < visits + 20:
                time.sleep(PAUSE_SECONDS)
        self._kill_and_start(self.node)

    def backup(self) -> None:
        self._command("backup", "create", self._folder / "backups")

    def change(self) -> None:
        for first in range(0, self.rows, ROWS_A_WRITE * CHANGED_ONE_IN):
            self._ask(f"UPDATE events SET amount = 1 WHERE id >= {first} AND id < {first + ROWS_A_WRITE}")
            self._ask(f"DELETE FROM events WHERE id = {first + 1}")

    def backup_again(self) -> None:
        before = self.notes.visits
        self.backup()
        self.notes.backed_up_visits = before, self.notes.visits + 1  # one may be under way

    def scan(self) -> None:
        self.notes.digest = str(self._ask(DIGEST))

    def restore(self) -> None:
        self._command("restore", self._folder / "backups")
        least, most = self.notes.backed_up_visits
        [visits] = self._ask("SELECT sum(visits) FROM accounts")
        assert least <= visits <= most, f"{visits} updates are restored, of {least} to {most}"

    def compare(self) -> None:
        assert str(self._ask(DIGEST)) == self.notes.digest, "the rows differ"

    def load_third(self) -> None:
        self.load(self.rows // 3)
        self.column()
        self.scan()

    def join(self) -> None:
        while len(self.cluster.nodes) < 3:
            self.cluster.add()
        self._whole_shards()

    def split(self) -> None:
        largest = max(self._whole_shards(), key=lambda shard: shard["bytes"])
        self._command("shard", "split", "--shard", largest["id"])

    def move(self) -> None:
        """Each of three machines has every shard, so a replica can only move between the processes of one."""
        shard, nodes = self._whole_shards()[-1], self.cluster.status()["nodes"]
        machines = {node["id"]: node["machine"] for node in nodes}
        [target, *_] = (node for node in machines if node not in shard["voters"])
        [source] = (node for node in shard["voters"] if machines[node] == machines[target])
        self._command("shard", "move", "--shard", shard["id"], "--from", source, "--to", target)

    def repair(self) -> None:
        """A check of the replicas finds the damage. The machine is killed when it has begun to replace its copy."""
        shard, machine = self._whole_shards()[-1]["id"], self.cluster.nodes[1]
        before = put_aside(machine.data)
        damage_data(self.cluster, machine.data, shard, partial(self._succeeds, "cluster", "verify"))
        self.cluster.until(lambda _: put_aside(machine.data) > before)
        self._kill_and_start(machine)
        self._whole_shards()

    def merge(self) -> None:
        count = len(shards := self._whole_shards())
        merge = partial(self._succeeds, "shard", "merge", "--shard", shards[-2]["id"])
        with ThreadPoolExecutor(1) as pool:
            wait([pool.submit(merge)], MERGING_SECONDS)
            self._kill_and_start(self.cluster.nodes[2])
        assert any(len(self._whole_shards()) < count or merge() for _ in range(MERGES_MAX)), "the shards stay two"

    def verify(self) -> None:
        self._command("cluster", "verify")
        self.compare()

    # ---- what they share -------------------------------------------------------------------------

    def _ask(self, statement: str) -> Any:
        with self.node.connect() as connection:
            cursor = connection.execute(statement)
            return cursor.fetchone() if cursor.description else None

    def _whole_shards(self) -> list[dict[str, Any]]:
        """Return the data shards in key order, once each shard has three sound voters."""

        def is_whole(status: dict[str, Any]) -> bool:
            return all(len(shard["voters"]) == 3 and shard["replicated"] for shard in status["shards"])

        return data_shards(self.cluster.until(is_whole))

    def _kill_and_start(self, machine: ServerProcess) -> None:
        pids = pids_of_machine(machine)
        self._command_seconds += sum(map(processor_seconds, pids))  # they leave the sum with their processes
        machine.kill()
        until(lambda: not any(map(runs, pids)))
        machine.start()

    def _command(self, *words: object) -> None:
        assert self._succeeds(*words), words

    def _succeeds(self, *words: object) -> bool:
        before = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
        line = [sys.executable, "-m", "shardforge", *map(str, words), "--host", self.node.advertised]
        ended = subprocess.run(line, stdout=subprocess.DEVNULL, timeout=STEP_SECONDS_MAX, check=False)
        self._command_seconds += sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before
        return not ended.returncode

    def _nodes_seconds(self) -> float:
        return sum(map(processor_seconds, pids_of(self.cluster)))

    def _connect_client(self) -> psycopg.Connection[Any]:
        return psycopg.connect(self.node.dsn, dbname=self._client_database, autocommit=True)

    def _visit(self, over: threading.Event) -> None:
        """Read and update rows by key. A wait is measured in the processor time of the threads that run SQL."""
        draw, pids = random.Random(self.notes.visits), pids_of_machine(self.node)
        statements = ["SELECT * FROM accounts WHERE id = %s", "UPDATE accounts SET visits = visits + 1 WHERE id = %s"]
        others = ["SELECT * FROM events WHERE id = %s", "UPDATE events SET seen = seen + 1 WHERE id = %s"]
        with self._connect_client() as connection:
            while not over.wait(PAUSE_SECONDS):
                for statement in statements + others * bool(self._event_rows):
                    before = {pid: loop_seconds(pid) for pid in pids}
                    connection.execute(
                        statement, [draw.randrange(self._event_rows if statement in others else ACCOUNTS)]
                    )
                    self._longest_wait = max(self._longest_wait, *(loop_seconds(pid) - before[pid] for pid in pids))
                    self.notes.visits += statement == statements[1]

    @contextmanager
    def _client(self) -> Iterator[None]:
        over = threading.Event()
        with ThreadPoolExecutor(1) as pool:
            visiting = pool.submit(self._visit, over)
            try:
                yield
            finally:
                over.set()
        visiting.result()

    def _rest(self) -> None:
        for _ in range(int(REST_SECONDS_MAX / REST_SECONDS)):
            before = self._nodes_seconds()
            time.sleep(REST_SECONDS)
            if self._nodes_seconds() - before <= REST_SECONDS * REST_SHARE * len(self.cluster.nodes):
                return

    def _prepare(self, name: str) -> None:
        """Start the node, on an empty directory if the step needs one."""
        if name in EMPTY_STARTS:
            self.cluster.kill()
            for folder in (self.node.data, *[self._folder / "backups", self.cluster.folder] * (name != "restore")):
                shutil.rmtree(folder, ignore_errors=True)
        if self.node.process is None:
            self.node.start()
        if name in ON_THREE:
            self.join()
        self._client_database = BESIDE if name == "restore" else None
        if name == "restore":
            self._ask(f"CREATE DATABASE {BESIDE}")
        if name in EMPTY_STARTS:
            with self._connect_client() as connection:
                connection.execute("CREATE TABLE accounts (id int PRIMARY KEY, visits int NOT NULL DEFAULT 0)")
                connection.execute(f"INSERT INTO accounts SELECT generate_series(0, {ACCOUNTS - 1})")
            self.notes.visits = 0
        self._event_rows = 0 if name in EMPTY_STARTS else self.rows // 3 if name in ("join", *ON_THREE) else self.rows
        self._command_seconds = self._longest_wait = 0.0

    def _work(self, name: str) -> None:
        with ExitStack() as stack:
            if name != "kill":  # it has a client of its own
                stack.enter_context(self._client())
            getattr(self, name)()
        if name in ("kill", *ON_THREE):
            assert self._ask("SELECT sum(visits) FROM accounts") == (self.notes.visits,), "updates are lost"
        self._rest()

    def _measure(self, name: str) -> None:
        """Run a step, print its figures, and keep them."""
        self._prepare(name)
        begun, before = time.monotonic(), self._nodes_seconds()
        peak = peak_memory(self.cluster, partial(self._work, name), STEP_SECONDS_MAX)
        figures = self.notes.figures[name] = {
            "processor_seconds": round(self._nodes_seconds() - before + self._command_seconds, 1),
            "seconds": round(time.monotonic() - begun, 1),
            "longest_wait": round(self._longest_wait, 3),
            "memory_mb": peak // MB,
            "disk_mb": disk_of(self._folder) // MB,
        }
        self._notes_file.write_text(json.dumps(asdict(self.notes), indent=2))
        print(f"{name:13}", *(f"{key} {value:<8,}" for key, value in figures.items()), flush=True)


def read_notes(file: Path) -> Notes:
    return Notes(**json.loads(file.read_text()))


def misses(notes: Notes, smaller: Notes | None) -> Iterator[str]:
    """The figures that are beyond their limits."""
    for name, figures in notes.figures.items():
        if figures["longest_wait"] > WAIT_SECONDS_MAX:
            yield f"{name}: the client has waited for {figures['longest_wait']} s of the node's work"
        if figures["memory_mb"] * MB >= MEMORY:
            yield f"{name}: a node had {figures['memory_mb']} MB"
        if smaller is not None and name in smaller.figures:
            expected = smaller.figures[name]["processor_seconds"] * notes.gigabytes / smaller.gigabytes
            if figures["processor_seconds"] > GROWTH_MAX * expected + NOISE_SECONDS:
                yield f"{name}: {figures['processor_seconds']} s, where the smaller run suggests {expected:.1f}"
