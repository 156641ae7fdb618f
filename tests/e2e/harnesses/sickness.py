"""What a sick node costs the clients of the others, beside a dead one; and that overload makes nobody sick.

    python -m tests.e2e.harnesses.sickness [--only disk,far] [--overload-minutes 10]

Each ailment strikes the controller of a new cluster of three real nodes, which also leads two of six shards.
"""

from __future__ import annotations

import argparse
import random
import shutil
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from itertools import pairwise
from pathlib import Path

from tests.e2e.ailments import Disks, throttled
from tests.e2e.clusters import ClusterProcesses
from tests.e2e.partitions import Proxies
from tests.e2e.servers import ServerProcess

SETTINGS = {
    "SHARDFORGE_SECURITY_AUTHENTICATION": "trust",
    "SHARDFORGE_SHARDING_INITIAL_SHARD_COUNT": "6",
    "SHARDFORGE_SHARDING_STRATEGY": "hash",
    "SHARDFORGE_SQL_MAX_CONNECTIONS": "400",
}
ROWS = 10_000
BACK_SECONDS = 5.0
MEASURED_SECONDS = 6.0
RATE_SHARE = 0.8
THINK_SECONDS = 0.02
CLIENTS_EACH = 4
OVERLOAD_CLIENTS_EACH = 100


class Writers:
    """Clients that update single rows, with a pause after each."""

    def __init__(self, nodes: Sequence[ServerProcess]) -> None:
        self.done: list[float] = []
        self._over = threading.Event()
        self._threads = [threading.Thread(target=self._write, args=(node,)) for node in [*nodes] * CLIENTS_EACH]

    def __enter__(self) -> Writers:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        for thread in self._threads:
            thread.join()

    def _write(self, node: ServerProcess) -> None:
        with node.connect() as client:
            while not self._over.wait(THINK_SECONDS):
                client.execute("UPDATE t SET n = n + 1 WHERE id = %s", (random.randint(1, ROWS),))
                self.done.append(time.monotonic())

    def after_a_fault(self) -> tuple[float, float]:
        """The longest time without any write from now on, and the writes a second after `BACK_SECONDS`."""
        began = time.monotonic()
        time.sleep(BACK_SECONDS + MEASURED_SECONDS)
        times = [began, *sorted(at for at in self.done if at > began), time.monotonic()]
        late = [at for at in times[:-1] if at > began + BACK_SECONDS]
        return max(b - a for a, b in pairwise(times)), len(late) / MEASURED_SECONDS


@contextmanager
def cluster_with_rows(settings: dict[str, str], proxies: Proxies | None = None) -> Iterator[ClusterProcesses]:
    """Three nodes, each of which leads two data shards."""

    def is_even(status: dict) -> bool:
        leaders = [shard["leader"] for shard in status["shards"] if shard["id"]]
        return status["health"] == "healthy" and all(leaders.count(node) == 2 for node in (1, 2, 3))

    folder = Path(tempfile.mkdtemp(prefix="shardforge-sickness-"))
    cluster = ClusterProcesses(folder, settings=SETTINGS | settings, network=proxies)
    try:
        cluster.grow(3)
        with cluster.connect() as client:
            client.execute("CREATE TABLE t (id int PRIMARY KEY, n int)")
            client.execute("INSERT INTO t SELECT generate_series(1, %s::int), 0", (ROWS,))
        cluster.until(is_even)
        yield cluster
    finally:
        cluster.kill()
    shutil.rmtree(folder)


@contextmanager
def _spoiled(links: dict[int, float], number: int, value: float) -> Iterator[None]:
    links[number] = value
    try:
        yield
    finally:
        links.clear()


AILMENTS: dict[str, Callable[[Disks, Proxies, ServerProcess, int], AbstractContextManager[None]]] = {
    "disk": lambda disks, _, node, __: disks.hung(node),
    "far": lambda _, proxies, __, number: _spoiled(proxies.delays, number, 0.09),
    "lossy": lambda _, proxies, __, number: _spoiled(proxies.losses, number, 0.2),
    "throttled": lambda _, __, node, ___: throttled(node),
}


def compare(name: str, disks: Disks) -> bool:
    """Make the controller sick, and then kill it. Return whether the others wrote enough beside the sick one."""
    proxies = Proxies()
    with cluster_with_rows(disks.settings, proxies) as cluster:
        number = cluster.controller()
        node = cluster.nodes.pop(number)  # so that nobody asks it for the status
        cluster.left.append(node)
        with Writers(list(cluster.nodes.values())) as writers:
            with AILMENTS[name](disks, proxies, node, number):
                gap, sick_rate = writers.after_a_fault()
                summary = cluster.status()["summary"]
            node.kill()
            dead_rate = writers.after_a_fault()[1]
    proxies.close()
    share = sick_rate / dead_rate
    print(f"{name}: no write for {gap:.1f} s, then {sick_rate:.0f} a second, {share:.2f} of that beside a dead node")
    print(f"  {summary}", flush=True)
    return share >= RATE_SHARE


def overload(minutes: float) -> bool:
    """Let clients at all nodes ask for more than the machine can do. Return whether nothing was set aside or moved."""
    with cluster_with_rows({}) as cluster:
        script = cluster.folder / "load.sql"
        script.write_text(
            f"\\set id random(1, {ROWS})\nBEGIN;\nUPDATE t SET n = n + 1 WHERE id = :id;\n"
            "SELECT sum(n) FROM t WHERE id IN (:id + 1, :id + 2, :id + 3);\nCOMMIT;\n"
        )
        before = {shard["id"]: (shard["leader"], shard["term"]) for shard in cluster.status()["shards"]}
        words = ["pgbench", "-n", "-f", str(script), "-c", str(OVERLOAD_CLIENTS_EACH), "-T", str(round(60 * minutes))]
        loads = [
            subprocess.Popen([*words, one.dsn], stdout=subprocess.PIPE, text=True) for one in cluster.nodes.values()
        ]
        try:
            outputs = [load.communicate(timeout=60 * minutes + 120)[0] for load in loads]
        finally:
            for load in loads:
                load.kill()
        after = {shard["id"]: (shard["leader"], shard["term"]) for shard in cluster.status()["shards"]}
        logs = [(node.data / "logs" / "system.log").read_text() for node in cluster.nodes.values()]
    sick = [line for log in logs for line in log.splitlines() if "this node is sick" in line]
    moved = {shard: (before.get(shard), now) for shard, now in after.items() if now != before.get(shard)}
    for output in outputs:
        print(*(line for line in output.splitlines() if line.startswith(("tps", "latency average"))), sep="; ")
    print(f"{minutes:g} minutes of overload. Sick: {sick}. Leaders and terms that have changed: {moved}")
    return not (sick or moved or any(load.returncode for load in loads))


def main() -> None:
    """Run from the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", default=",".join(AILMENTS), help="The ailments, with commas between them.")
    parser.add_argument("--overload-minutes", type=float, default=10)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        disks = Disks(Path(folder))
        held = [compare(name, disks) for name in options.only.split(",") if name]
    if options.overload_minutes:
        held.append(overload(options.overload_minutes))
    raise SystemExit(0 if all(held) else 1)


if __name__ == "__main__":
    main()
