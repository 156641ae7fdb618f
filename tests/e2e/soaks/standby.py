"""Scheduled backups to a real store, their alert, and a standby that follows them and takes over in the end.

The lag is the age of the newest transfer that a read sees, so it does not rely on what the standby says of itself.
"""

from __future__ import annotations

import json
import random
import re
import secrets
import shutil
import time
from datetime import datetime
from functools import partial
from pathlib import Path

from shardforge.backup.standby.history import Doubt
from tests.e2e.client import Connection, insist, row
from tests.e2e.clusters import ClusterProcesses
from tests.e2e.commands import command
from tests.e2e.dumps import assert_equal_dumps
from tests.e2e.servers import ServerProcess
from tests.e2e.services import SECRET_KEY, Prometheus, Store, require
from tests.e2e.soaks import bank
from tests.e2e.soaks.faults import Strike, WordError, controller_of
from tests.e2e.soaks.runner import Workload

EVERY_SECONDS = 10
BEHIND_SECONDS_MAX = 30.0
PROMOTION_SECONDS_MAX = 30.0
CALM_SECONDS = 2 * EVERY_SECONDS
ROUNDS_A_KEY = 4
REFUSAL = "another cluster"
MOMENT = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(?:\.\d+)?(?:Z|[+-]\d\d:\d\d)")
ALERT = "ShardForgeBackupFails"
ALERT_SECONDS_MAX = 20 * 60


class Backups(Workload):
    """The cluster makes encrypted backups to SeaweedFS, which is the target `store`."""

    def prepare(self) -> None:
        require("weed")
        self.store = Store(self.cluster.folder / "store")
        self.cluster.settings |= self.store.variables
        self.run.faults.targets["store"] = lambda: [self.store]
        self.run.stack.callback(self.store.kill)

    def begin(self) -> None:
        self.store.start()
        self.key_file = self.cluster.folder / "backup.key"
        self.at_place = (self.store.place, "--key-file", self.key_file)
        self.command("backup", "key", self.key_file)
        self.run.execute(f"ALTER SYSTEM SET backup.key_file = '{self.key_file}'")
        self.run.execute(f"ALTER SYSTEM SET backup.every = '{EVERY_SECONDS}s'")
        self.run.execute(f"ALTER SYSTEM SET backup.destination = '{self.store.place}'")
        self.await_backup_of(self.cluster)

    def await_backup_of(self, cluster: ClusterProcesses) -> None:
        listing = partial(command, "backup", "list", *self.at_place, settings=self.store.variables)
        maker = f"made by cluster {cluster.status()['cluster_id']}"
        self.run.until(f"a backup {maker}", lambda: maker in listing().stdout, every=1)
        assert "can be restored" in listing().stdout

    def before(self, strike: Strike | None) -> None:
        """Faults mostly strike when the next backup is made or applied, which a random moment would seldom hit."""
        age = self.cluster.until(lambda status: status["backups"])["backups"]["age_seconds"]
        time.sleep(
            max(0.0, EVERY_SECONDS - age) + self.random.uniform(0, self.random.choice((0.2, 1.5, EVERY_SECONDS)))
        )

    def end(self) -> None:
        self.command("backup", "verify", *self.at_place)

    def command(self, *words: object) -> str:
        done = command(*words, settings=self.store.variables)
        assert done.returncode == 0, done
        return done.stdout


class Alert(Workload):
    """The alert fires in Prometheus while the store is away. The rules are the shipped ones, so that takes minutes."""

    def prepare(self) -> None:
        require("prometheus")
        ports = [self.run.metrics_ports[number + 1] for number in range(self.run.soak.nodes)]
        self._prometheus = Prometheus(self.cluster.folder / "prometheus", {"shardforge": ports})
        self.run.stack.callback(self._prometheus.kill)

    def begin(self) -> None:
        self._prometheus.start()
        assert ALERT not in self._prometheus.alerts(), "the alert is raised although all is well"

    def amid(self, strike: Strike) -> None:
        if ("kill", self.run.workload(Backups).store) in strike.hits:
            self._await("firing")

    def after(self, strike: Strike) -> None:
        self._await(None)

    def _await(self, state: str | None) -> None:
        alerts = self._prometheus.alerts
        self.run.until(
            f"the alert's state {state}", lambda: alerts().get(ALERT) == state, every=1, seconds=ALERT_SECONDS_MAX
        )
        self.run.say(f"alerts: {alerts()}")


class Standby(Workload):
    """The primary takes transfers and DDL (`bank`), and auditors read at each node of a standby of the same size."""

    def prepare(self) -> None:
        if re.search("(replace|lose):", " ".join(self.run.soak.opening + self.run.soak.faults)):
            raise WordError("each node of the primary has a teller, so none can be replaced or lost")
        if shutil.which("pg_dump") is None:
            raise WordError("the standby's soak needs pg_dump")
        self._backups = self.run.workload(Backups)
        self._standby = standby = ClusterProcesses(self.cluster.folder / "standby", settings=self.cluster.settings)
        self.run.stack.enter_context(standby)
        self.run.faults.targets["standby-controller"] = lambda: [controller_of(standby)]
        self.run.faults.targets["standby-any"] = lambda: self.random.sample(standby.running, 1)

    def begin(self) -> None:
        run = self.run
        self._standby.grow(run.soak.nodes)
        with self.cluster.connect() as connection:
            connection.execute(bank.SCHEMA)
        self._teller, self._builder = (
            kind(random.Random(self.random.random())) for kind in (bank.Teller, bank.Builder)
        )
        self._start_writers()
        self._rounds, self._key_file = 0, self._standby.folder / "backup.key"
        shutil.copy(self._backups.key_file, self._key_file)
        self._command(self._standby, "standby", "follow", Store.place, "--key-file", self._key_file)
        run.until("the tables at the standby", lambda: all(map(_has_tables, self._standby.running)), every=1)
        self._audits: list[bank.Audit] = []
        self._readers = [
            run.start_client(bank.Auditor(self._audits), one.dsn, bank.AUDIT_SECONDS) for one in self._standby.running
        ]
        run.say("the standby follows")

    def _start_writers(self) -> None:
        dsns = [f"{node.dsn} connect_timeout=2 target_session_attrs=read-write" for node in self.cluster.running]
        self._writers = [self.run.start_client(self._teller, dsn, bank.TRANSFER_SECONDS) for dsn in dsns]
        self._writers.append(self.run.start_client(self._builder, pause=bank.BUILD_SECONDS))

    def before(self, strike: Strike) -> None:
        """Change the key now and then, so that the fault meets the first backups with the new one."""
        if self._rounds % ROUNDS_A_KEY == 0:
            keys = f"{secrets.token_hex(32)}\n{self._key_file.read_text()}"
            for file in (self._key_file, self._backups.key_file):
                _replace(file, keys)
            self.run.say("the key is changed")
        self._rounds += 1

    def after(self, strike: Strike) -> None:
        """Break nothing for a while. All nodes of the standby must be close behind, and all clients must get on."""
        self._catch_up()
        self.cluster.settle()
        self._standby.settle()
        begun, since = bank.now(), time.monotonic()
        time.sleep(CALM_SECONDS)
        self.run.check()
        for client in (*self._writers, *self._readers):
            assert client.has_succeeded(since), f"{client.step} did nothing in a calm, and was told {client.told}"
        behind = max(audit.begun - audit.newest for audit in self._audits if audit.begun > begun)
        status = self._standby.until(lambda status: status["standby"])["standby"]
        said, compared = status["behind_seconds"], status["last_comparison"]
        assert compared is None or not Doubt(compared["reason"]).is_break, f"no history has broken, but {compared}"
        self.run.say(f"calm: reads were at most {behind:.1f} s behind, and the status says {said:.1f} s")
        assert max(behind, said) < BEHIND_SECONDS_MAX, "the standby is too far behind"

    def _catch_up(self) -> None:
        now = bank.now()
        self.run.until("the standby to catch up", lambda: any(audit.newest > now for audit in self._audits), every=0.5)
        self.run.times["the standby catches up"].append(bank.now() - now)

    def end(self) -> None:
        self._compare_at_rest()
        self._check_what_operators_see()
        self._take_over()
        self._revive()
        self._standby.verify()
        self._standby.verify("--constraints")
        self.run.say(f"{len(self._audits)} sums were right")

    def _compare_at_rest(self) -> None:
        """Pause the last writers, and compare the dumps of both clusters. All other workloads have ended."""
        self.run.end_clients(*self._writers)
        (now,) = insist(self.cluster, partial(row, query="SELECT now()"))
        with self._standby.running[0].connect() as connection:
            has_all = partial(row, connection, "SELECT pg_last_xact_replay_timestamp() > %s", now)
            self.run.until("the standby to have all commits", lambda: has_all()[0], every=1)
        lines = assert_equal_dumps(self.cluster.running[0], self._standby.running[0])
        self.cluster.verify("--constraints")
        self.run.say(f"the dumps are equal, in {lines} lines")
        self._start_writers()
        self._catch_up()

    def _check_what_operators_see(self) -> None:
        """The status names the moments. After all those failures, nothing has shown the store's key."""
        assert "can be restored" in self._command(self.cluster, "cluster", "status")
        for cluster in (self.cluster, self._standby):
            with cluster.running[0].connect() as connection:
                settings = connection.execute("SELECT * FROM pg_settings").fetchall()
            logs = [*cluster.folder.glob("n*/stderr"), *cluster.folder.glob("n*/**/logs/*")]
            assert len(logs) > len(cluster.nodes), "the logs are elsewhere"
            shown = repr((settings, cluster.status(), [log.read_bytes() for log in logs if log.is_file()]))
            assert SECRET_KEY not in shown, f"{cluster.folder} shows the store's secret key"

    def _take_over(self) -> None:
        """Destroy the primary amid its work, and promote the standby."""
        self._backups.before(None)
        self.cluster.kill()
        destroyed = bank.now()
        self.run.end_clients(*self._writers)
        begun = time.monotonic()
        said = self._command(self._standby, "standby", "promote", "--take-over")
        insist(self._standby, lambda connection: connection.execute("CREATE TABLE IF NOT EXISTS promoted AS SELECT 1"))
        took = time.monotonic() - begun
        named = MOMENT.search(said)
        assert named, f"promote names no moment: {said}"
        moment = datetime.fromisoformat(named[0]).timestamp()
        self.run.say(f"the standby wrote {took:.1f} s after promote, and lacks the last {destroyed - moment:.1f} s")
        assert took < PROMOTION_SECONDS_MAX, "the promotion took too long"
        assert destroyed - moment < BEHIND_SECONDS_MAX, "too much is lost"
        self.run.end_clients(*self._readers)
        insist(self._standby, partial(self._check_commits, moment))
        (highest,) = insist(self._standby, partial(row, query="SELECT max(id) FROM transfer"))
        for node in self._standby.running:
            with node.connect() as connection:
                self._check_sequences(connection, highest)
        self._backups.await_backup_of(self._standby)

    def _check_commits(self, moment: float, connection: Connection) -> None:
        held = {number for (number,) in connection.execute("SELECT id FROM transfer")}
        owed = self._teller.acknowledged_until(moment)
        assert owed, "no transfer was acknowledged before the moment"
        assert owed <= held, f"acknowledged before the moment, and lost: {sorted(owed - held)[:10]}"
        (steps,) = row(connection, "SELECT steps FROM progress")
        built = max(self._builder.acknowledged_until(moment))
        assert steps >= built, f"{built} steps of DDL were acknowledged before the moment, and {steps} are there"
        bank.Auditor(self._audits).check_at_rest(connection)
        self.run.say(f"it has all {len(owed)} transfers and {built} steps of DDL up to its moment")

    def _check_sequences(self, connection: Connection, highest: int) -> None:
        """Check the numbers that one node gives. `highest` is that of the primary's transfers."""
        number = bank.transfer(connection, self.random)
        assert number > highest, f"a transfer got the number {number}, although {highest} is taken"
        for (sequence,) in connection.execute("SELECT relname FROM pg_class WHERE relname ~ '_ticket$'").fetchall():
            number, highest = row(
                connection, f"SELECT nextval('{sequence}'), max(id) FROM {sequence.removesuffix('_ticket')}"
            )
            assert number > highest, f"{sequence} gave {number}, although {highest} is taken"

    def _revive(self) -> None:
        """The old primary comes back, and goes on with its schedule. The store must refuse it."""
        for node in self.cluster.nodes.values():
            node.start()
        self.cluster.settle()
        self.run.until("the refusal", lambda: REFUSAL in json.dumps(self.cluster.status()["backups"]), every=1)
        host = self.cluster.running[0].address
        by_hand = command(
            "backup", "create", *self._backups.at_place, "--host", host, settings=self._backups.store.variables
        )
        assert by_hand.returncode, by_hand
        assert REFUSAL in by_hand.stderr, by_hand

    def _command(self, cluster: ClusterProcesses, *words: object) -> str:
        return self._backups.command(*words, "--host", cluster.running[0].address)


def _has_tables(node: ServerProcess) -> bool:
    with node.connect() as connection:
        return row(connection, "SELECT to_regclass('progress')") != (None,)


def _replace(file: Path, text: str) -> None:
    """Change a file so that no node reads a part of it."""
    draft = file.with_suffix(".draft")
    draft.touch(0o600)
    draft.write_text(text)
    draft.replace(file)
