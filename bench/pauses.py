"""What long statements cost other sessions, against the promise of docs/internals/scheduling.md.

Beside values of up to 1 MB and transactions of up to a million rows, others wait 50 ms at most. Beside values of 50 MB,
no election starts and a cancel takes less than a second. The last lines sum up these figures.

One session runs the long statements. At each node a second one, in a process of its own, does `SELECT 1`, reads a row
and updates a row in a loop. The table has that session's longest wait for a read and for an UPDATE, and the most
processor time of the node's main thread within one wait, which is what remains of it on an idle machine. An UPDATE
also waits for the disk while the long statement goes on. A node that does not answer after the `statement_timeout` is
killed, and the next statement gets a new one. `--stacks` shows the longest time slices of each node's event loop.
"""

from __future__ import annotations

import multiprocessing
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

import psycopg

from bench import pauses_statements, pauses_values
from bench.options import parse
from bench.pauses_statements import Long
from bench.servers import Running, started_nodes
from shardforge.client import connect
from shardforge.errors import DatabaseError

SETUP = pauses_statements.SETUP | pauses_values.SETUP
STATEMENTS = pauses_statements.STATEMENTS + pauses_values.STATEMENTS

TURNS_SHOWN = 4
TRIES = 5
QUERY_CANCELED = "57014"
CANCEL_AFTER_SECONDS = 1.0
RETRY_SECONDS = 0.02
GRACE_SECONDS = 10
"""How long after its timeout a statement may go on before the node counts as silent."""
SCRIPT_TIMEOUTS = 3
"""Each statement of a script has its own timeout: all of them may take so many."""


@dataclass(frozen=True)
class Wait:
    """The longest wait of the second session for something, and the most processor time within any such wait."""

    seconds: float = 0.0
    cpu: float = 0.0


READ, WRITE = "read", "UPDATE"
Waits = dict[str, Wait]
"""The longest of each kind."""


@dataclass(frozen=True)
class Measured:
    """What one long statement has cost."""

    seconds: float
    """How long it ran; of a cancelled one, how long it ran after the cancel."""
    ended: str
    elections: int
    waits: dict[str, Waits | None]
    """At each node, by what the node does; None where it answers nobody."""


def elections_at(node: Running) -> int:
    """How many elections a node has started."""
    with connect(node.address, user=node.user) as client:
        lines = client.metrics().splitlines()
    return sum(int(float(line.split()[-1])) for line in lines if "elections_started_total" in line and line[0] != "#")


def main_thread_seconds(pid: int) -> float:
    """Processor time that a process's main thread, where the event loop is, has had."""
    return int(Path(f"/proc/{pid}/task/{pid}/schedstat").read_text(encoding="ascii").split()[0]) / 1e9


def connected(dsn: str) -> psycopg.Connection[Any]:
    """A session, as soon as there is one to be had."""
    while True:
        try:
            return psycopg.connect(dsn, autocommit=True)
        except psycopg.OperationalError:
            time.sleep(RETRY_SECONDS)


def carried_out(dsn: str, work: Callable[[psycopg.Connection[Any]], object]) -> None:
    """Do the work in a session of its own, again where another node leads meanwhile."""
    for left in reversed(range(TRIES)):
        try:
            with connected(dsn) as connection:
                work(connection)
            return
        except psycopg.OperationalError:
            if not left:
                raise
            time.sleep(RETRY_SECONDS)


def observe(dsn: str, pid: int, row: int, orders: Connection) -> None:
    """The second session: whenever told, answer with the longest waits since the last time.

    On a loaded machine another of three nodes may lead meanwhile. Then a step is taken until it succeeds.
    """
    steps = {
        "SELECT 1": READ,
        f"SELECT v FROM other WHERE id = {row}": READ,
        f"UPDATE other SET v = v + 1 WHERE id = {row}": WRITE,
    }
    connection = connected(dsn)
    longest = {READ: Wait(), WRITE: Wait()}
    while True:
        for step, kind in steps.items():
            cpu, begun = main_thread_seconds(pid), time.perf_counter()
            while True:
                try:
                    connection.execute(step)
                    break
                except psycopg.OperationalError:
                    time.sleep(RETRY_SECONDS)
                    if connection.closed:
                        connection = connected(dsn)
            seconds, cpu = time.perf_counter() - begun, main_thread_seconds(pid) - cpu
            longest[kind] = Wait(max(seconds, longest[kind].seconds), max(cpu, longest[kind].cpu))
        if orders.poll():
            if orders.recv() == "end":
                return
            orders.send(longest)
            longest = {READ: Wait(), WRITE: Wait()}


def make_other(connection: psycopg.Connection[Any]) -> None:
    """The table of the second sessions: each has a row of its own."""
    connection.execute("DROP TABLE IF EXISTS other")
    connection.execute("CREATE TABLE other (id int PRIMARY KEY, v int)")
    connection.execute("INSERT INTO other VALUES (1, 0), (2, 0), (3, 0)")


class Observer:
    """The second session's process."""

    def __init__(self, node: Running, row: int) -> None:
        context = multiprocessing.get_context("spawn")
        self._orders, theirs = context.Pipe()
        self._process = context.Process(target=observe, args=(node.dsn, node.process.pid, row, theirs), daemon=True)
        self._process.start()
        self.longest()

    def longest(self) -> Waits | None:
        """The longest waits since the last call; None when the node answers nobody."""
        self._orders.send("tell")
        if self._orders.poll(GRACE_SECONDS):
            found: Waits = self._orders.recv()
            return found
        return None

    def stop(self) -> None:
        """End it, whatever it waits for."""
        self._process.terminate()
        self._process.join()


class Nodes:
    """One node, or three, each with an observer. They are replaced when one falls silent."""

    def __init__(self, seconds: int, *, three: bool = False, stacks: bool = False) -> None:
        self._seconds = seconds
        self._three = three
        self._stacks = stacks
        self._nodes: list[Running] = []
        self._stack = ExitStack()
        self._observers: list[Observer] = []
        self._made: set[str] = set()

    def _prepare(self, long: Long) -> None:
        if not self._nodes:
            module = "bench.watchdog" if self._stacks else "shardforge"
            self._nodes = self._stack.enter_context(started_nodes(3 if self._three else 1, module=module)).running
            self._made = set()
            carried_out(self._nodes[0].dsn, make_other)
            self._observers = [Observer(node, row) for row, node in enumerate(self._nodes, 1)]
        for name in long.needs:
            if name not in self._made:
                carried_out(self._nodes[0].dsn, SETUP[name])
                self._made.add(name)

    def measure(self, long: Long) -> Measured:
        """Run a long statement at the last node."""
        self._prepare(long)
        context = multiprocessing.get_context("spawn")
        mine, theirs = context.Pipe()
        seconds = self._seconds * long.patience
        options = (self._nodes[-1].dsn, long.name, seconds, theirs)
        process = context.Process(target=run_long, args=options, daemon=True)
        process.start()
        mine.recv()  # connected
        elections = sum(map(elections_at, self._nodes))
        for observer in self._observers:
            observer.longest()
        for node in self._nodes:
            (node.folder / "turns").write_text("", encoding="utf-8")
        mine.send("run")
        begun = time.perf_counter()
        ended = mine.recv() if mine.poll(SCRIPT_TIMEOUTS * seconds + GRACE_SECONDS) else "silent"
        took = time.perf_counter() - begun - (CANCEL_AFTER_SECONDS if long.cancelled else 0)
        process.terminate()
        process.join()
        self._made -= set(long.spoils)
        names = ("leader", "follower", "client's node") if self._three else ("",)
        waited = {name: observer.longest() for name, observer in zip(names, self._observers, strict=True)}
        if None in waited.values() or ended == "silent":
            self.stop()
            return Measured(took, "silent", 0, waited)
        return Measured(took, ended, sum(map(elections_at, self._nodes)) - elections, waited)

    def longest_turns(self, position: int) -> list[str]:
        """The longest turns that a node's watchdog has noted: milliseconds, and where."""
        if not self._nodes:
            return []
        turns = (self._nodes[position].folder / "turns").read_text(encoding="utf-8").splitlines()
        return sorted(turns, key=lambda turn: int(turn.split()[0]), reverse=True)[:TURNS_SHOWN]

    def stop(self) -> None:
        """End them."""
        for observer in self._observers:
            observer.stop()
        self._stack.close()
        self._nodes, self._observers = [], []


def run_long(dsn: str, name: str, seconds: int, results: Connection) -> None:
    """Run a long statement in a process of its own, so that its client does not slow the second session's."""
    long = next(long for long in STATEMENTS if long.name == name)
    with connected(dsn) as connection:
        connection.execute(f"SET statement_timeout = '{seconds}s'")
        prepared = long.prepare(connection) if long.prepare else None
        results.send("connected")
        results.recv()
        if long.cancelled:
            threading.Timer(CANCEL_AFTER_SECONDS, connection.cancel).start()
        try:
            long.run(connection, prepared)
        except (psycopg.Error, DatabaseError) as error:
            results.send(error.sqlstate or "connection lost")
        else:
            results.send("done")


def chosen(only: Iterable[str]) -> list[Long]:
    """The statements whose names hold one of the words."""
    words = list(only)
    return [long for long in STATEMENTS if not words or any(word in long.name for word in words)]


def summary(results: list[tuple[Long, Measured]]) -> Iterator[str]:
    """The figures that the promise is about."""
    reads = [
        (waits[READ], long.name)
        for long, measured in results
        for waits in measured.waits.values()
        if waits is not None and not long.beyond
    ]
    if reads:
        seconds, name = max((wait.seconds, name) for wait, name in reads)
        yield f"longest wait of a read, up to 1 MB and a million rows: {seconds * 1e3:.0f} ms ({name})"
        seconds, name = max((wait.cpu, name) for wait, name in reads)
        yield f"most processor time within such a wait: {seconds * 1e3:.0f} ms ({name})"
    for beyond, beside in ((False, "up to 1 MB and a million rows"), (True, "values of 50 MB")):
        yield f"elections, {beside}: {sum(measured.elections for long, measured in results if long.beyond == beyond)}"
    if cancels := [measured.seconds for long, measured in results if long.cancelled]:
        yield f"longest time to cancel: {max(cancels) * 1e3:.0f} ms"
    for long, measured in results:
        if measured.ended != (QUERY_CANCELED if long.cancelled else "done"):
            yield f"did not end as it should: {long.name} ({measured.ended})"


def main() -> None:
    options = parse(
        __doc__,
        only=("", "words in the names of statements, separated by commas"),
        seconds=(60, "statement_timeout"),
        table=(Path, "write the table to this file too"),
        stacks=(False, "show the longest turns of the event loop"),
        three=(False, "on three nodes; the client is at one that does not lead"),
    )
    lines = [
        "| statement | seconds | ended | elections | read, ms | processor time | UPDATE, ms | processor time |",
        "|---|---|---|---|---|---|---|---|",
    ]
    print(*lines, sep="\n", flush=True)
    results: list[tuple[Long, Measured]] = []
    nodes = Nodes(options.seconds, three=options.three, stacks=options.stacks)
    try:
        for long in chosen(filter(None, options.only.split(","))):
            measured = nodes.measure(long)
            results.append((long, measured))
            for position, (place, waited) in enumerate(measured.waits.items()):
                shown = "no answer | | | "
                if waited is not None:
                    both = (waited[READ], waited[WRITE])
                    shown = " | ".join(f"{wait.seconds * 1e3:.0f} | {wait.cpu * 1e3:.0f}" for wait in both)
                name = f"{long.name}: {place}" if place else long.name
                lines.append(f"| {name} | {measured.seconds:.2f} | {measured.ended} | {measured.elections} | {shown} |")
                print(lines[-1], flush=True)
                for turn in nodes.longest_turns(position):
                    print("   ", turn, flush=True)
    finally:
        nodes.stop()
    print("", *summary(results), sep="\n")
    if options.table is not None:
        options.table.write_text("\n".join(lines) + "\n", encoding="utf-8")
