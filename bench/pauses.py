"""The longest wait of another session beside each of many long statements.

    python -m bench.pauses [--only WORD,WORD] [--seconds 20] [--table FILE.md] [--stacks] [--three]

One node, one session that runs the long statements of `pauses_statements`, and a second one, in a process of its own,
that does `SELECT 1`, reads a row and updates a row in a loop. For each long statement: how long it took, the longest
wait of the second session for a read and for an UPDATE, and the most processor time of the node's main thread within
one, which is what is left of it on an idle machine. An UPDATE also waits for the disk, and the long statement goes on
meanwhile: that time counts, too. Each statement has a `statement_timeout`; a node that does not answer after it is
killed, and the next statement gets a new one. With `--stacks` the longest turns of the node's event loop are shown for
each statement.
"""

from __future__ import annotations

import argparse
import multiprocessing
import sys
import tempfile
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

import psycopg

from bench import pauses_rows, pauses_statements, pauses_steps, pauses_values
from bench.clusters import three_shardforge
from bench.pauses_statements import Long
from bench.servers import Running, start_shardforge

SETUP = pauses_statements.SETUP | pauses_values.SETUP | pauses_rows.SETUP | pauses_steps.SETUP
STATEMENTS = pauses_statements.STATEMENTS + pauses_values.STATEMENTS + pauses_rows.STATEMENTS + pauses_steps.STATEMENTS

TURNS_SHOWN = 4
TRIES = 5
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
        self._notes: list[Path] = []
        """Where each node's watchdog writes."""
        self._observers: list[Observer] = []
        self._made: set[str] = set()

    def _start(self, **options: Any) -> Running:
        if not self._stacks:
            return start_shardforge(**options)
        self._notes.append(Path(tempfile.mkstemp(prefix="turns-")[1]))
        return start_shardforge(program="bench.watchdog", settings={"WATCHDOG": str(self._notes[-1])}, **options)

    def _prepare(self, long: Long) -> None:
        if not self._nodes:
            self._nodes = three_shardforge(start=self._start).members if self._three else [self._start()]
            self._made = set()
            carried_out(self._nodes[0].dsn, make_other)
            self._observers = [Observer(node, row) for row, node in enumerate(self._nodes, 1)]
        for name in long.needs:
            if name not in self._made:
                carried_out(self._nodes[0].dsn, SETUP[name])
                self._made.add(name)

    def measure(self, long: Long) -> tuple[float, str, dict[str, Waits | None]]:
        """(seconds, how it ended, the longest waits at each node, by what the node does)."""
        self._prepare(long)
        time.sleep(0.3)
        for observer in self._observers:
            observer.longest()
        for notes in self._notes:
            notes.write_text("", encoding="utf-8")
        context = multiprocessing.get_context("spawn")
        mine, theirs = context.Pipe()
        seconds = self._seconds * long.patience
        options = (self._nodes[-1].dsn, long.name, seconds, theirs)
        process = context.Process(target=run_long, args=options, daemon=True)
        process.start()
        mine.recv()  # connected
        begun = time.perf_counter()
        ended = mine.recv() if mine.poll(SCRIPT_TIMEOUTS * seconds + GRACE_SECONDS) else "silent"
        took = time.perf_counter() - begun
        process.terminate()
        process.join()
        self._made -= set(long.spoils)
        names = ("leading node", "follower", "client's node") if self._three else ("",)
        waited = {name: observer.longest() for name, observer in zip(names, self._observers, strict=True)}
        if None in waited.values() or ended == "silent":
            self.stop(kill=True)
        return took, ended, waited

    def longest_turns(self, position: int) -> list[str]:
        """The longest turns that a node's watchdog has noted: milliseconds, and where."""
        if not self._notes:
            return []
        turns = self._notes[position].read_text(encoding="utf-8").splitlines()
        return sorted(turns, key=lambda turn: int(turn.split()[0]), reverse=True)[:TURNS_SHOWN]

    def stop(self, *, kill: bool = False) -> None:
        """End them."""
        for observer in self._observers:
            observer.stop()
        for node in reversed(self._nodes):
            if kill:
                node.process.kill()
            node.stop()
        for notes in self._notes:
            notes.unlink()
        self._nodes, self._observers, self._notes = [], [], []


def run_long(dsn: str, name: str, seconds: int, results: Connection) -> None:
    """Run a long statement in a process of its own, so that its client does not slow the second session's."""
    long = next(long for long in STATEMENTS if long.name == name)
    with connected(dsn) as connection:
        connection.execute(f"SET statement_timeout = '{seconds}s'")
        prepared = long.prepare(connection) if long.prepare else None
        results.send("connected")
        try:
            long.run(connection, prepared)
        except psycopg.Error as error:
            results.send(error.sqlstate or "connection lost")
        else:
            results.send("done")


def chosen(only: Iterable[str]) -> list[Long]:
    """The statements whose names hold one of the words."""
    words = list(only)
    return [long for long in STATEMENTS if not words or any(word in long.name for word in words)]


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", default="", help="words in the names of statements, separated by commas")
    parser.add_argument("--seconds", type=int, default=20, help="statement_timeout")
    parser.add_argument("--table", type=Path, help="write the table to this file too")
    parser.add_argument("--stacks", action="store_true", help="show the longest turns of the event loop")
    parser.add_argument("--three", action="store_true", help="on three nodes; the client is at one that does not lead")
    options = parser.parse_args()
    lines = [
        "| statement | seconds | ended | read, ms | processor time | UPDATE, ms | processor time |",
        "|---|---|---|---|---|---|---|",
    ]
    print(*lines, sep="\n", flush=True)
    nodes = Nodes(options.seconds, three=options.three, stacks=options.stacks)
    try:
        for long in chosen(filter(None, options.only.split(","))):
            took, ended, waits = nodes.measure(long)
            for position, (place, waited) in enumerate(waits.items()):
                shown = "no answer | | | "
                if waited is not None:
                    both = (waited[READ], waited[WRITE])
                    shown = " | ".join(f"{wait.seconds * 1e3:.0f} | {wait.cpu * 1e3:.0f}" for wait in both)
                name = f"{long.name}: {place}" if place else long.name
                lines.append(f"| {name} | {took:.1f} | {ended} | {shown} |")
                print(lines[-1], flush=True)
                for turn in nodes.longest_turns(position):
                    print("   ", turn, flush=True)
    finally:
        nodes.stop()
    if options.table is not None:
        options.table.write_text("\n".join(lines) + "\n", encoding="utf-8")


if __name__ == "__main__":
    sys.exit(main())
