"""What can strike real nodes. A fault is written `kind:target`, and a `+` joins those that strike together."""

from __future__ import annotations

import random
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

from shardforge.cli.processes import data_shards
from tests.e2e.ailments import Disks, throttled
from tests.e2e.clusters import ClusterProcesses
from tests.e2e.machines import processes, runs
from tests.e2e.partitions import Proxies, partitionable
from tests.e2e.servers import ServerProcess
from tests.e2e.soaks.clones import clone_beside, clone_in_its_pause, standing_still
from tests.e2e.waiting import until

DOWN_SECONDS = (0.1, 6.0)
"""The longer ones let a node be declared dead."""
LONG_SECONDS = (60.0, 60.0)
"""Meanwhile loans end, and the files and versions that a paused process has read are removed."""
SICK_SECONDS = (2.0, 10.0)
"""The shorter ones end about when the node is found to be sick."""
SPLITTING_SECONDS = (0.3, 1.5)
"""When a command that was just begun asks the cluster, and is answered."""
FOR_MACHINES = {"kill", "pause", "long-pause", "restart", "split"}
"""The kinds that suit a machine of several processes."""


class WordError(Exception):
    """A soak is asked for that cannot be played."""


@dataclass
class Strike:
    """The fault of one round."""

    hits: list[tuple[str, Any]]
    """Each kind with a victim: a node, or what a workload offers as a target."""
    disturbed: set[int]
    """The nodes whose own clients may notice it."""
    began: float = 0.0

    @property
    def kind(self) -> str:
        return self.hits[0][0]

    def __str__(self) -> str:
        return ", ".join(f"{kind} {victim}" for kind, victim in self.hits)


class Faults:
    """Each kind is a generator that strikes one victim, yields while the fault lasts, and mends it."""

    def __init__(self, cluster: ClusterProcesses, choice: random.Random, stack: ExitStack) -> None:
        self._cluster, self._random, self._stack = cluster, choice, stack
        self.targets: dict[str, Callable[[], Sequence[Any]]] = {
            "controller": lambda: [controller_of(cluster)],
            "any": lambda: choice.sample(cluster.running, 1),
            "two": lambda: choice.sample(cluster.running, min(2, len(cluster.running))),
            "all": lambda: cluster.running,
        }

    def prepare(self, faults: Sequence[str], processes_each: int) -> None:
        """Give the cluster the network and the disks that these faults need. Raises WordError."""
        hits = [part.partition(":")[::2] for fault in faults for part in fault.split("+")]
        for kind, target in hits:
            if kind not in KINDS or target not in self.targets:
                raise WordError(f"{kind}:{target} is no fault; the targets of this soak are {', '.join(self.targets)}")
            if processes_each > 1 and kind not in FOR_MACHINES:
                raise WordError(f"the fault {kind} needs processes=1")
        needs = {KINDS[kind].needs for kind, _ in hits}
        if needs & {"network", "proxies"}:
            self._network = self._stack.enter_context(closing(Proxies()) if "proxies" in needs else partitionable())
            self._cluster.before_start.append(self._network.place)
            self._cluster.settings["SHARDFORGE_SECURITY_AUTHENTICATION"] = "trust"  # clients come from another host
        if "disks" in needs:
            self._disks = Disks(self._cluster.folder)
            self._cluster.settings |= self._disks.settings

    def aim(self, fault: str) -> Strike:
        """Choose the victims."""
        parts = [part.split(":") for part in fault.split("+")]
        hits = list(dict.fromkeys((kind, victim) for kind, target in parts for victim in self.targets[target]()))
        felt = [victim for kind, victim in hits if kind not in ("split", "clone")]
        return Strike(hits, {number for number, node in self._cluster.nodes.items() if node in felt})

    @contextmanager
    def lasting(self, strike: Strike, seconds: Sequence[float]) -> Iterator[None]:
        """Strike, let the fault last for its time and for the block, and mend it."""
        self._strike, strike.began = strike, time.monotonic()
        with ExitStack() as stack:
            for kind, victim in strike.hits:
                stack.enter_context(contextmanager(KINDS[kind].strike)(self, victim))
            time.sleep(self._random.uniform(*(seconds or max(KINDS[kind].seconds for kind, _ in strike.hits))))
            yield

    def _number(self, node: ServerProcess) -> int:
        return next(number for number, one in self._cluster.nodes.items() if one is node)

    def kill(self, victim: Any) -> Iterator[None]:
        children = processes(victim).values() if isinstance(victim, ServerProcess) else ()
        victim.kill()
        yield
        until(lambda: not any(map(runs, children)))
        victim.start()

    def lose(self, node: ServerProcess) -> Iterator[None]:
        """The node does not come back."""
        self._cluster.nodes.pop(self._number(node)).kill()
        yield

    def restart(self, node: ServerProcess) -> Iterator[None]:
        assert node.stop() == 0
        yield
        node.start()

    def pause(self, victim: Any) -> Iterator[None]:
        with standing_still(victim) if isinstance(victim, ServerProcess) else victim.paused():
            yield

    def cut(self, node: ServerProcess) -> Iterator[None]:
        self._network.cut_off(number := self._number(node), self._cluster.nodes.keys() - {number})
        yield
        self._network.heal()

    def spoil(self, node: ServerProcess, delay: float = 0.0, loss: float = 0.0) -> Iterator[None]:
        number = self._number(node)
        self._network.delays[number], self._network.losses[number] = delay, loss
        yield
        self._network.heal()

    def hang(self, node: ServerProcess) -> Iterator[None]:
        with self._disks.hung(node):
            yield

    def throttle(self, node: ServerProcess) -> Iterator[None]:
        with throttled(node):
            yield

    def clone(self, node: ServerProcess) -> Iterator[None]:
        clone_beside(self._cluster, self._number(node))
        yield

    def supersede(self, node: ServerProcess) -> Iterator[None]:
        clone_in_its_pause(self._cluster, self._number(node))
        yield

    def replace(self, node: ServerProcess) -> Iterator[None]:
        """A new node joins, another one may be killed, and this one leaves."""
        new = self._cluster.add()
        killed = self._random.choice([one for one in self._cluster.running if one is not node])
        self._strike.disturbed.update(map(self._number, (new, killed)))
        if self._random.random() < 0.5:
            killed.kill()
            killed.start()
        assert self._cluster.leave(self._number(node)).ended() == 0
        yield

    def split(self, node: ServerProcess) -> Iterator[None]:
        """Ask this node to split a shard, so that the next fault falls amid it. A shard with one key refuses."""
        shard = self._random.choice(data_shards(self._cluster.status()))["id"]
        line = node.command_line("shard", "split", "--shard", shard)
        asked = subprocess.Popen(line, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        time.sleep(self._random.uniform(*SPLITTING_SECONDS))
        yield
        asked.wait(timeout=90)


def controller_of(cluster: ClusterProcesses) -> ServerProcess:
    """The machine of the controller."""
    status = cluster.settle()
    [machine] = [node["machine"] for node in status["nodes"] if node["id"] == status["serving_node"]]
    addresses = [node["address"] for node in status["nodes"] if node["machine"] == machine]
    [found] = [node for node in cluster.nodes.values() if node.advertised in addresses]
    return found


class Kind(NamedTuple):
    strike: Callable[[Faults, Any], Iterator[None]]
    seconds: tuple[float, float] = (0.0, 0.0)
    needs: str = ""


KINDS = {
    "kill": Kind(Faults.kill, DOWN_SECONDS),
    "lose": Kind(Faults.lose),
    "restart": Kind(Faults.restart, DOWN_SECONDS),
    "pause": Kind(Faults.pause, DOWN_SECONDS),
    "long-pause": Kind(Faults.pause, LONG_SECONDS),
    "cut": Kind(Faults.cut, DOWN_SECONDS, "network"),
    **{f"delay-{ms}": Kind(partial(Faults.spoil, delay=ms / 1000), SICK_SECONDS, "proxies") for ms in (90, 100, 200)},
    "stall": Kind(partial(Faults.spoil, loss=0.2), SICK_SECONDS, "proxies"),
    "hang": Kind(Faults.hang, SICK_SECONDS, "disks"),
    "throttle": Kind(Faults.throttle, SICK_SECONDS),
    "clone": Kind(Faults.clone),
    "supersede": Kind(Faults.supersede),
    "replace": Kind(Faults.replace),
    "split": Kind(Faults.split),
}
