"""What a sick node costs the clients of the others, beside a dead one; and that overload makes nobody sick."""

from __future__ import annotations

import subprocess
import time
from collections import Counter

from shardforge.cli.cluster import fetch_status
from shardforge.cli.processes import Status, data_shards
from tests.e2e.client import Connection, longest_pause
from tests.e2e.soaks.faults import Strike
from tests.e2e.soaks.runner import Run, Workload

ROWS = 10_000
BACK_SECONDS, MEASURED_SECONDS = 5.0, 6.0
RATE_SHARE = 0.8
THINK_SECONDS = 0.02
CLIENTS_EACH, OVERLOAD_CLIENTS_EACH = 4, 100
SCRIPT = f"""\\set id random(1, {ROWS})
BEGIN;
UPDATE t SET n = n + 1 WHERE id = :id;
SELECT sum(n) FROM t WHERE id IN (:id + 1, :id + 2, :id + 3);
COMMIT;
"""


def _fill(run: Run) -> None:
    """Make the rows, and wait until each node leads its share of the shards."""

    def is_even(status: Status) -> bool:
        led = Counter(shard["leader"] for shard in data_shards(status))
        counts = [led[node["id"]] for node in status["nodes"]]
        return status["health"] == "healthy" and max(counts) - min(counts) <= 1

    run.execute("CREATE TABLE IF NOT EXISTS t (id int PRIMARY KEY, n int)")
    run.execute(f"INSERT INTO t SELECT generate_series(1, {ROWS}), 0 ON CONFLICT DO NOTHING")
    run.cluster.until(is_even)


class Rates(Workload):
    """Clients of the other nodes update single rows. After its fault the victim is killed, for a comparison."""

    def begin(self) -> None:
        _fill(self.run)

    def before(self, strike: Strike) -> None:
        self._well = [node for number, node in self.cluster.nodes.items() if number not in strike.disturbed]
        self._clients = [
            self.run.start_client(self._write, node.dsn, THINK_SECONDS) for node in self._well * CLIENTS_EACH
        ]

    def _write(self, connection: Connection) -> None:
        connection.execute("UPDATE t SET n = n + 1 WHERE id = %s", (self.random.randint(1, ROWS),))

    def _measure(self) -> float:
        """The writes a second after `BACK_SECONDS`."""
        began = time.monotonic()
        time.sleep(BACK_SECONDS + MEASURED_SECONDS)
        times = sorted(at for client in self._clients for at in client.successes if at > began)
        rate = sum(at > began + BACK_SECONDS for at in times) / MEASURED_SECONDS
        self.run.say(f"no write for {longest_pause([began, *times, time.monotonic()]):.1f} s, then {rate:.0f} a second")
        return rate

    def amid(self, strike: Strike) -> None:
        self._sick_rate = self._measure()
        self.run.say(fetch_status(self._well[0].address)["summary"])

    def after(self, strike: Strike) -> None:
        with self.run.faults.lasting(Strike([("kill", victim) for _, victim in strike.hits], set()), (0, 0)):
            share = self._sick_rate / self._measure()
        self.run.end_clients(*self._clients)
        self.run.say(f"the rate beside the sick node was {share:.2f} of that beside the dead one")
        assert share >= RATE_SHARE, "the sick node has held up the others"


class Overload(Workload):
    """Clients at all nodes ask for more than the machine can do. Nothing may be set aside or moved."""

    def begin(self) -> None:
        _fill(self.run)
        (script := self.cluster.folder / "load.sql").write_text(SCRIPT)
        self._before = self._leaders()
        words = ["pgbench", "-nf", script, f"-c{OVERLOAD_CLIENTS_EACH}", f"-T{self.run.soak.seconds:.0f}"]
        self._loads = [subprocess.Popen([*words, node.dsn]) for node in self.cluster.running]
        for load in self._loads:
            self.run.stack.callback(load.kill)

    def _leaders(self) -> dict[int, tuple[int, int]]:
        return {shard["id"]: (shard["leader"], shard["term"]) for shard in self.cluster.status()["shards"]}

    def end(self) -> None:
        assert not any(load.wait(120) for load in self._loads), "pgbench has failed"
        assert (now := self._leaders()) == self._before, f"the leaders and terms were {self._before}, and are {now}"
        for node in self.cluster.running:
            assert "this node is sick" not in (node.data / "logs" / "system.log").read_text(), f"{node} was sick"
