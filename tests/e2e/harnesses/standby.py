"""A standby follows a busy cluster through a real store, while nodes and the store are killed. Then it takes over.

    python -m tests.e2e.harnesses.standby [--seconds 600] [--seed 1]

Three nodes take transfers and DDL (`bank`), and back up every ten seconds to SeaweedFS, whose `weed` must be installed.
Auditors read at each of the standby's three nodes. Each round kills something, starts it again, and ends with a calm.
In the end the first cluster is destroyed, the standby is promoted, and the old cluster comes back from its disks.

The lag is the age of the newest transfer that a read sees, so it does not rely on what the standby says of itself.
The seed chooses the faults and the transfers, but real processes never repeat their timing.
A run that fails keeps its folder, with the logs of all nodes.
"""

from __future__ import annotations

import argparse
import json
import random
import re
import shutil
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from datetime import datetime
from pathlib import Path

from tests.e2e.client import Client, Connection
from tests.e2e.clusters import STEADY, ClusterProcesses
from tests.e2e.commands import command
from tests.e2e.harnesses import bank
from tests.e2e.load import insist
from tests.e2e.servers import ServerProcess
from tests.e2e.services import SECRET_KEY, Store, require

NODES = 3
TELLERS = 3
EVERY_SECONDS = 10
BEHIND_SECONDS_MAX = 30.0
PROMOTION_SECONDS_MAX = 30.0
RECOVERY_SECONDS_MAX = 120.0
CALM_SECONDS = 2 * EVERY_SECONDS
DOWN_SECONDS = (2.0, 2.5 * EVERY_SECONDS)
PARTS = ("first", "standby", "store")
REFUSAL = "another cluster"
MOMENT = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(?:\.\d+)?(?:Z|[+-]\d\d:\d\d)")


class Crew:
    """Clients that work in threads, and end together."""

    def __init__(self) -> None:
        self.stop = threading.Event()
        self._threads: list[tuple[Client, threading.Thread]] = []

    def begin(self, clients: Sequence[Client]) -> None:
        """Set these clients to work."""
        for client in clients:
            thread = threading.Thread(target=client.run, daemon=True)
            self._threads.append((client, thread))
            thread.start()

    def check(self) -> None:
        """Raise AssertionError if a client has seen something wrong, or has died."""
        for client, thread in self._threads:
            name = f"{type(client).__name__} {client.number}"
            assert not client.wrong, f"{name}: {client.wrong[:3]}"
            assert thread.is_alive() or self.stop.is_set(), f"{name} has died"

    def end(self) -> None:
        """Stop the clients."""
        self.stop.set()
        for _, thread in self._threads:
            thread.join(30)

    @property
    def told(self) -> dict[str, int]:
        """How often the clients were told each SQLSTATE."""
        return dict(sum((client.told for client, _ in self._threads), Counter[str]()))


class Soak:
    """The two clusters, their store, and their clients."""

    def __init__(self, folder: Path, seed: int) -> None:
        self.choice = random.Random(seed)
        self.store = Store(folder / "store")
        self.first = ClusterProcesses(folder / "first", settings=STEADY | self.store.variables)
        self.standby = ClusterProcesses(folder / "standby", settings=STEADY | self.store.variables)
        self.writing, self.reading = Crew(), Crew()
        self.tellers: list[bank.Teller] = []
        self.builder = bank.Builder(0, "", self.writing.stop, random=random.Random(self.choice.random()))
        self.auditors: list[bank.Auditor] = []
        self.audits: list[bank.Audit] = []
        self._begun = time.monotonic()

    def run(self, seconds: float) -> None:
        """Run it all. Rounds of faults begin for this many seconds. Raises AssertionError."""
        with ExitStack() as stack:
            for end in (self.writing.end, self.reading.end, self.store.kill, self.first.kill, self.standby.kill):
                stack.callback(end)
            self._begin()
            deadline = time.monotonic() + seconds
            self._round(PARTS, controllers=True)  # so that even the shortest run has the worst
            while time.monotonic() < deadline:
                parts = self.choice.sample(PARTS, self.choice.choice((1, 1, 2, 3)))
                self._round(parts, controllers=self.choice.random() < 0.5)
            self._check_what_operators_see()
            self._take_over()
            self._revive()
            self.standby.verify()
            self._command("backup", "verify", self.store.place)
        schemas = set[int]().union(*(auditor.schemas for auditor in self.auditors))
        self._say(f"{len(self.audits)} sums and {len(schemas)} schemas were right")
        self._say(f"writers were told {self.writing.told}, and readers {self.reading.told}")

    def _begin(self) -> None:
        self.store.start()
        self.first.grow(NODES)
        self.standby.grow(NODES)
        with self.first.connect() as connection:
            connection.execute(bank.SCHEMA)
            connection.execute(f"ALTER SYSTEM SET backup.every = '{EVERY_SECONDS}s'")
            connection.execute(f"ALTER SYSTEM SET backup.destination = '{self.store.place}'")
        for number in range(TELLERS):
            dsn = f"{self.first.nodes[number % NODES + 1].dsn} connect_timeout=2"
            self.tellers.append(bank.Teller(number, dsn, self.writing.stop, random=random.Random(self.choice.random())))
        self.builder.dsn = self.first.dsn
        self.writing.begin([*self.tellers, self.builder])
        self._await("the first backup", lambda: self._has_backup_of(self.first))
        self._command("standby", "follow", self.store.place, "--host", self.standby.nodes[1].advertised)
        for number, node in self.standby.nodes.items():
            self._await(f"the tables at node {number} of the standby", lambda node=node: _has_tables(node))
            self.auditors.append(bank.Auditor(number, node.dsn, self.reading.stop, audits=self.audits))
        self.reading.begin(self.auditors)
        self._say("the standby follows")

    def _round(self, parts: Sequence[str], *, controllers: bool) -> None:
        """Kill one process of each part, start them again, and wait until the standby has what was committed since."""
        victims = dict(self._victim(part, controllers=controllers) for part in parts)
        self._await_moment_to_strike()
        for victim in victims.values():
            victim.kill()
        self._say(f"killed {', '.join(victims)}")
        self._pass(self.choice.uniform(*DOWN_SECONDS))
        for victim in victims.values():
            victim.start()
        mended = bank.now()
        self._await("the standby to catch up", lambda: any(audit.newest > mended for audit in self.audits))
        self._say(f"the standby has caught up {bank.now() - mended:.1f} s after all ran again")
        self.first.settle()
        self.standby.settle()
        self._stay_calm()

    def _await_moment_to_strike(self) -> None:
        """Mostly that is when the next backup is made or applied, which a random moment would seldom hit."""
        age = self.first.until(lambda status: status["backups"])["backups"]["age_seconds"]
        later = self.choice.uniform(0, self.choice.choice((0.2, 1.5, EVERY_SECONDS)))
        self._pass(max(0.0, EVERY_SECONDS - age) + later)

    def _victim(self, part: str, *, controllers: bool) -> tuple[str, ServerProcess | Store]:
        """The process to kill, and its name. The controllers are those that make and apply the backups."""
        if part == "store":
            return "the store", self.store
        cluster = self.first if part == "first" else self.standby
        controller = cluster.controller()
        number = controller if controllers else self.choice.choice(list(cluster.nodes))
        return f"{part} node {number}{' (controller)' if number == controller else ''}", cluster.nodes[number]

    def _stay_calm(self) -> None:
        """Break nothing for a while. All nodes of the standby must be close behind, and all clients must get on."""
        begun, since = bank.now(), time.monotonic()
        self._pass(CALM_SECONDS)
        clients = [*self.tellers, self.builder, *self.auditors]
        stuck = [f"{type(client).__name__} {client.number}" for client in clients if client.last < since]
        assert not stuck, f"{stuck} did nothing in a calm; they were told {self.writing.told}, {self.reading.told}"
        behind = max(audit.begun - audit.newest for audit in self.audits if audit.begun > begun)
        said = self.standby.until(lambda status: status["standby"])["standby"]["behind_seconds"]
        self._say(f"calm: reads were at most {behind:.1f} s behind, and the status says {said:.1f} s")
        assert max(behind, said) < BEHIND_SECONDS_MAX, "the standby is too far behind"

    def _check_what_operators_see(self) -> None:
        """The status names the moments. After all those failures, nothing has shown the store's key."""
        assert "can be restored" in self._command("cluster", "status", "--host", self.first.nodes[1].advertised)
        for cluster in (self.first, self.standby):
            with cluster.nodes[1].connect() as connection:
                settings = connection.execute("SELECT * FROM pg_settings").fetchall()
            logs = [*cluster.folder.glob("*/stderr"), *cluster.folder.glob("**/logs/*")]
            assert len(logs) > NODES, "the logs are elsewhere"
            shown = repr((settings, cluster.status(), [log.read_bytes() for log in logs if log.is_file()]))
            assert SECRET_KEY not in shown, f"{cluster.folder.name} shows the store's secret key"

    def _take_over(self) -> None:
        """Destroy the first cluster amid its work, and promote the standby."""
        self._await_moment_to_strike()
        self.first.kill()
        destroyed = bank.now()
        self.writing.end()
        self._say("destroyed the first cluster")
        begun = time.monotonic()
        said = self._command("standby", "promote", "--take-over", "--host", self.standby.nodes[1].advertised)
        insist(self.standby, lambda connection: connection.execute("CREATE TABLE IF NOT EXISTS promoted AS SELECT 1"))
        took = time.monotonic() - begun
        named = MOMENT.search(said)
        assert named, f"promote names no moment: {said}"
        moment = datetime.fromisoformat(named[0]).timestamp()
        self._say(f"the standby wrote {took:.1f} s after promote, and lacks the last {destroyed - moment:.1f} s")
        assert took < PROMOTION_SECONDS_MAX, "the promotion took too long"
        assert destroyed - moment < BEHIND_SECONDS_MAX, "too much is lost"
        self.reading.end()
        self._check_clients()
        insist(self.standby, lambda connection: self._check_commits(connection, moment))
        (highest,) = insist(self.standby, lambda connection: bank.row(connection, "SELECT max(id) FROM transfer"))
        for node in self.standby.nodes.values():
            with node.connect() as connection:
                self._check_sequences(connection, highest)
        self._await("a backup of the promoted cluster", lambda: self._has_backup_of(self.standby))

    def _check_commits(self, connection: Connection, moment: float) -> None:
        held = dict(connection.execute("SELECT id, made FROM transfer").fetchall())
        owed = set[int]().union(*(teller.acknowledged_until(moment) for teller in self.tellers))
        assert owed, "no transfer was acknowledged before the moment"
        assert owed <= held.keys(), f"acknowledged before the moment, and lost: {sorted(owed - held.keys())[:10]}"
        (steps,) = bank.row(connection, "SELECT steps FROM progress")
        built = max(self.builder.acknowledged_until(moment))
        assert steps >= built, f"{built} steps of DDL were acknowledged before the moment, and {steps} are there"
        self.auditors[0].check_at_rest(connection)
        self._say(f"it has all {len(owed)} transfers and {built} steps of DDL up to its moment")

    def _check_sequences(self, connection: Connection, highest: int) -> None:
        """Check the numbers that one node gives. `highest` is that of the first cluster's transfers."""
        number = bank.transfer(connection, self.choice)
        assert number > highest, f"a transfer got the number {number}, although {highest} is taken"
        for (sequence,) in connection.execute("SELECT relname FROM pg_class WHERE relname ~ '_ticket$'").fetchall():
            table = str(sequence).removesuffix("_ticket")
            number, highest = bank.row(connection, f"SELECT nextval('{sequence}'), max(id) FROM {table}")
            assert number > highest, f"{sequence} gave {number}, although {highest} is taken"

    def _revive(self) -> None:
        """The old cluster comes back, and goes on with its schedule. The place must refuse it."""
        for node in self.first.nodes.values():
            node.start()
        self.first.settle()
        self._await("the old cluster to be refused", lambda: REFUSAL in json.dumps(self.first.status()["backups"]))
        host = self.first.nodes[1].advertised
        by_hand = command("backup", "create", self.store.place, "--host", host, settings=self.store.variables)
        assert by_hand.returncode, by_hand
        assert REFUSAL in by_hand.stderr, by_hand
        self.first.kill()
        self._say("the place refuses the old cluster")

    def _has_backup_of(self, cluster: ClusterProcesses) -> bool:
        listed = command("backup", "list", self.store.place, settings=self.store.variables)
        return f"made by cluster {cluster.status()['cluster_id']}" in listed.stdout

    def _command(self, *arguments: object) -> str:
        done = command(*arguments, settings=self.store.variables)
        assert done.returncode == 0, done
        return done.stdout

    def _await(self, what: str, holds: Callable[[], object]) -> None:
        deadline = time.monotonic() + RECOVERY_SECONDS_MAX
        while not holds():
            assert time.monotonic() < deadline, f"waited in vain for {what}: {self._statuses()}"
            self._pass(1.0)

    def _statuses(self) -> list[object]:
        running = [one for one in (self.first, self.standby) if any(node.process for node in one.nodes.values())]
        return [cluster.status().get(key) for cluster in running for key in ("backups", "standby")]

    def _pass(self, seconds: float) -> None:
        """Let the clients work for a while."""
        time.sleep(seconds)
        self._check_clients()

    def _check_clients(self) -> None:
        self.writing.check()
        self.reading.check()

    def _say(self, text: str) -> None:
        print(f"{time.monotonic() - self._begun:5.0f} s  {text}", flush=True)


def _has_tables(node: ServerProcess) -> bool:
    with node.connect() as connection:
        return bank.row(connection, "SELECT to_regclass('progress')") != (None,)


def main() -> None:
    """Run from the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=600, help="how long rounds of faults begin")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 20))
    options = parser.parse_args()
    require("weed")
    folder = Path(tempfile.mkdtemp(prefix="shardforge-standby-"))
    print(f"seed {options.seed}, in {folder}", flush=True)
    Soak(folder, options.seed).run(options.seconds)
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
