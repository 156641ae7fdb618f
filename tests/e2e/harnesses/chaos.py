"""Random disturbances of real processes under load: kills, pauses, cuts, ailments, restarts.

    python -m tests.e2e.harnesses.chaos [--nodes 5] [--rounds 50] [--seed 1] [--only kill,pause,cut]

Every node has clients of the simulator's workloads (`workloads`), whose checkers judge the histories. Replicas are
compared after each round. The summary tells what the clients of the other nodes felt when one node was disturbed: their
pauses, and their errors.
"""

from __future__ import annotations

import argparse
import asyncio
import random
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from pathlib import Path
from statistics import median

from tests.e2e.ailments import Disks, throttled
from tests.e2e.clusters import ClusterProcesses
from tests.e2e.harnesses.clones import clone_beside, clone_in_its_pause
from tests.e2e.harnesses.workloads import Workloads
from tests.e2e.partitions import Network, Proxies, partitionable

SETTINGS = {
    "SHARDFORGE_SECURITY_AUTHENTICATION": "trust",
    "SHARDFORGE_SHARDING_INITIAL_SHARD_COUNT": "4",
    "SHARDFORGE_SHARDING_STRATEGY": "hash",
    "SHARDFORGE_REPLICATION_DOWN_AFTER_SEC": "3",
    "SHARDFORGE_RAFT_MAX_LOG_ENTRIES": "1000",
    "SHARDFORGE_RAFT_SNAPSHOT_INTERVAL_ENTRIES": "200",
}
"""Logs so short that a node which was away needs a snapshot; spare nodes soon take the place of a silent one."""
PAUSE_SECONDS = (0.1, 6.0)
"""The longer ones let a node be declared dead."""
SICK_SECONDS = (2.0, 10.0)
"""The shorter ones end about when the node is found to be sick."""
HISTORY_ROUNDS = 10
"""Histories are judged after so many rounds and begin anew, since the checkers' work grows faster than they do."""
SPLITTING_SECONDS = (0.3, 1.5)
"""When a command that was just begun asks the cluster, and is answered."""


class Chaos:
    """What can be done to a cluster; each ends with everything running and reachable again."""

    def __init__(self, cluster: ClusterProcesses, network: Network, disks: Disks, choice: random.Random) -> None:
        self._disks = disks
        self._cluster = cluster
        self._network = network
        self._random = choice
        self.disturbed: set[int] = set()
        """The nodes that the present round has touched."""
        self.kinds: dict[str, Callable[[], None]] = {
            "kill the controller": lambda: self._kill([self._cluster.controller()]),
            "kill any node": lambda: self._kill([self._any()]),
            "kill two nodes": lambda: self._kill(self._random.sample(self._all, 2)),
            "kill all nodes": lambda: self._kill(self._all),
            "pause the controller": lambda: self._hold([self._cluster.controller()]),
            "pause any node": lambda: self._hold([self._any()]),
            "pause two nodes": lambda: self._hold(self._random.sample(self._all, 2)),
            "cut the controller off": lambda: self._cut(self._cluster.controller()),
            "cut any node off": lambda: self._cut(self._any()),
            "cut all nodes off": self._cut_all,
            "restart the controller": lambda: self._restart(self._cluster.controller()),
            "restart any node": lambda: self._restart(self._any()),
            "replace the controller": lambda: self._replace(self._cluster.controller()),
            "replace any node": lambda: self._replace(self._any()),
            "split a shard": lambda: self._split([]),
            "split a shard and kill the controller": lambda: self._split([self._cluster.controller()]),
            "split a shard and kill any node": lambda: self._split([self._any()]),
            "split a shard and kill all nodes": lambda: self._split(self._all),
            "hang the disk of the controller": lambda: self._hang(self._cluster.controller()),
            "hang the disk of any node": lambda: self._hang(self._any()),
            "throttle the controller": lambda: self._throttle(self._cluster.controller()),
            "throttle any node": lambda: self._throttle(self._any()),
            "clone the controller": lambda: clone_beside(self._cluster, self._cluster.controller()),
            "clone any node": lambda: clone_beside(self._cluster, self._any()),
            "clone a node that stands still": lambda: self._supersede(self._any()),
        }
        if isinstance(network, Proxies):
            self.kinds |= {
                "delay the links of any node": lambda: self._spoil(network.delays, [self._any()], 0.1),
                "delay the links of all nodes": lambda: self._spoil(network.delays, self._all, 0.2),
                "stall the links of any node": lambda: self._spoil(network.losses, [self._any()], 0.2),
            }

    @property
    def _all(self) -> list[int]:
        return sorted(self._cluster.nodes)

    def _any(self) -> int:
        return self._random.choice(self._all)

    def _while(self) -> None:
        time.sleep(self._random.uniform(*PAUSE_SECONDS))

    def _kill(self, numbers: list[int]) -> None:
        self.disturbed.update(numbers)
        for number in numbers:
            self._cluster.nodes[number].kill()
        self._while()
        for number in numbers:
            self._cluster.nodes[number].start()

    def _hold(self, numbers: list[int]) -> None:
        self.disturbed.update(numbers)
        for number in numbers:
            self._cluster.nodes[number].send(signal.SIGSTOP)
        self._while()
        for number in numbers:
            self._cluster.nodes[number].send(signal.SIGCONT)

    def _cut(self, number: int) -> None:
        self.disturbed.add(number)
        self._network.cut_off(number, set(self._all) - {number})
        self._while()
        self._network.heal()

    def _cut_all(self) -> None:
        self.disturbed.update(self._all)
        for number in self._all:
            self._network.cut_off(number, {other for other in self._all if other > number})
        self._while()
        self._network.heal()

    def _while_sick(self, numbers: list[int]) -> None:
        self.disturbed.update(numbers)
        time.sleep(self._random.uniform(*SICK_SECONDS))

    def _hang(self, number: int) -> None:
        with self._disks.hung(self._cluster.nodes[number]):
            self._while_sick([number])

    def _throttle(self, number: int) -> None:
        with throttled(self._cluster.nodes[number]):
            self._while_sick([number])

    def _spoil(self, links: dict[int, float], numbers: list[int], value: float) -> None:
        links.update(dict.fromkeys(numbers, value))
        self._while_sick(numbers)
        self._network.heal()

    def _supersede(self, number: int) -> None:
        self.disturbed.add(number)
        clone_in_its_pause(self._cluster, number)

    def _restart(self, number: int) -> None:
        self.disturbed.add(number)
        node = self._cluster.nodes[number]
        assert node.stop() == 0
        self._while()
        node.start()

    def _replace(self, number: int) -> None:
        """A new node joins, and one leaves while another is killed."""
        self._cluster.add()
        lost = self._random.choice([n for n in self._all if n != number])
        self.disturbed.update((number, lost, self._all[-1]))
        if self._random.random() < 0.5:
            self._cluster.nodes[lost].kill()
            self._cluster.nodes[lost].start()
        left = self._cluster.leave(number)
        assert left.ended() == 0

    def _split(self, killed: list[int]) -> None:
        """Have a shard split where it balances, and kill nodes in the midst of it; one with a single key is left."""
        node = self._cluster.nodes[self._any()]
        status = self._cluster.status()
        shard = self._random.choice([one["id"] for one in status["shards"] if one["id"]])
        command = [
            *node.prefix,
            sys.executable,
            "-m",
            "shardforge",
            "shard",
            "split",
            "--shard",
            str(shard),
            "--host",
            f"127.0.0.1:{node.port}",
        ]
        asked = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        if killed:
            time.sleep(self._random.uniform(*SPLITTING_SECONDS))
            self._kill(killed)
        asked.wait(timeout=90)


class Summary:
    """The pauses and errors of all rounds."""

    def __init__(self) -> None:
        self.done: Counter[str] = Counter()
        self._pauses: dict[str, list[float]] = defaultdict(list)
        self._errors: dict[str, Counter[str]] = defaultdict(Counter)

    def add(self, what: str, disturbed: set[int], pauses: list[float], errors: Counter[tuple[int, str, str]]) -> None:
        """Count one round."""
        one = len(disturbed) <= 1
        if one:
            self._pauses[what.split()[0]] += pauses
        for (node, workload, state), times in errors.items():
            if one and node not in disturbed:
                self._errors[f"other nodes, {workload}"][state] += times
            else:
                self._errors["the disturbed node" if one else "all nodes, while several were disturbed"][state] += times

    def show(self) -> None:
        """Print it."""
        print(f"nothing is wrong with these operations: {dict(self.done)}")
        for kind, pauses in sorted(self._pauses.items()):
            print(f"pauses at other nodes, {kind}: median {median(pauses):.2f} s, worst {max(pauses):.2f} s")
        for where, errors in sorted(self._errors.items()):
            print(f"errors at {where}: {dict(sorted(errors.items()))}")


async def _round(cluster: ClusterProcesses, chaos: Chaos, what: str, clients: Workloads, summary: Summary) -> str:
    chaos.disturbed.clear()
    began = time.monotonic()
    await asyncio.to_thread(chaos.kinds[what])
    healed = time.monotonic()
    await clients.all_write()
    resumed, pauses = time.monotonic() - healed, clients.pauses(began, chaos.disturbed)
    await asyncio.to_thread(cluster.settle)
    shards = (await asyncio.to_thread(cluster.verify))["shards"]
    summary.add(what, chaos.disturbed, pauses, clients.take_errors())
    return (
        f"{what} {sorted(chaos.disturbed)} for {healed - began:.1f} s: others paused {max(pauses, default=0):.2f} s, "
        f"all wrote {resumed:.1f} s later, the replicas of {len(shards)} shards are equal"
    )


async def _rounds(cluster: ClusterProcesses, chaos: Chaos, kinds: Sequence[str], choice: random.Random) -> None:
    summary = Summary()
    for first in range(0, len(kinds), HISTORY_ROUNDS):
        clients = Workloads(cluster, f"from_round_{first + 1}", choice)
        await clients.begin()
        for number, what in enumerate(kinds[first : first + HISTORY_ROUNDS], first + 1):
            print(f"round {number}: {await _round(cluster, chaos, what, clients, summary)}", flush=True)
        summary.done.update(await clients.judge())
    summary.show()


def run(folder: Path, network: Network, *, nodes: int, rounds: int, seed: int, only: Sequence[str] = ("",)) -> None:
    """Disturb a cluster again and again, by kinds that have each word of `only` in turn.

    Raises: AssertionError when anything is wrong.
    """
    disks = Disks(folder)
    cluster = ClusterProcesses(folder, settings=SETTINGS | disks.settings, network=network)
    choice = random.Random(seed)
    try:
        cluster.grow(nodes)
        chaos = Chaos(cluster, network, disks, choice)
        words = [only[number % len(only)] for number in range(rounds)]
        kinds = [choice.choice(sorted(kind for kind in chaos.kinds if word in kind)) for word in words]
        asyncio.run(_rounds(cluster, chaos, kinds, choice))
    finally:
        cluster.kill()


def main() -> None:
    """Run from the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, default=5)
    parser.add_argument("--rounds", type=int, default=50)
    parser.add_argument("--only", default="", help="Words that the disturbances have in their names, in turn.")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    folder = tempfile.mkdtemp(prefix="shardforge-chaos-")
    print(f"in {folder}")
    with partitionable() as network:
        run(
            Path(folder),
            network,
            nodes=options.nodes,
            rounds=options.rounds,
            seed=options.seed,
            only=options.only.split(","),
        )


if __name__ == "__main__":
    main()
