"""The processes of a real machine, their clients and metrics, and the shards in their folders."""

from __future__ import annotations

import contextlib
import re
from pathlib import Path

import psycopg

from shardforge.cli.cluster import fetch_status
from shardforge.errors import DatabaseError
from tests.e2e.commands import fetch
from tests.e2e.servers import ServerProcess
from tests.e2e.waiting import SECONDS_MAX, until

Client = psycopg.Connection[tuple[object, ...]]


def processes(machine: ServerProcess, parent: int = 0) -> dict[int, int]:
    """The process ids of the children of the machine's command, or of `parent`, by the processes' numbers."""
    assert machine.process is not None
    parent = parent or machine.process.pid
    found = {}
    for child in Path(f"/proc/{parent}/task/{parent}/children").read_text().split():
        with contextlib.suppress(OSError, IndexError):
            found[int(Path(f"/proc/{child}/comm").read_text().split()[1])] = int(child)
    return found


def runs(process: int) -> bool:
    """Whether a process is there, and no corpse. Its files stay locked until its last thread has ended."""
    try:
        status = Path(f"/proc/{process}/status").read_text()
    except OSError:
        return False
    return "State:\tZ" not in status or "Threads:\t1\n" not in status


def home(machine: ServerProcess, client: Client) -> int:
    """The number of the process that has a client's connection."""
    own = Path(f"/proc/self/fd/{client.fileno()}").readlink().name
    port = next(
        line.split()[1].rpartition(":")[2]
        for line in Path("/proc/net/tcp").read_text().splitlines()[1:]
        if f"socket:[{line.split()[9]}]" == own
    )
    far = next(
        line.split()[9]
        for line in Path("/proc/net/tcp").read_text().splitlines()[1:]
        if line.split()[2].endswith(f":{port}") and int(line.split()[1].rpartition(":")[2], 16) == machine.port
    )
    for number, process in processes(machine).items():
        for descriptor in Path(f"/proc/{process}/fd").iterdir():
            with contextlib.suppress(OSError):
                if descriptor.readlink().name == f"socket:[{far}]":
                    return number
    raise AssertionError("nobody has it")


def one_on_each(machine: ServerProcess) -> tuple[Client, Client]:
    """A client on the first process, and one on the second."""
    clients: dict[int, Client] = {}
    while len(clients) < 2:
        client = machine.connect()
        if clients.setdefault(home(machine, client), client) is not client:
            client.close()  # the other process is not there yet
    return clients[1], clients[2]


def figures(port: int) -> dict[int, dict[str, float]]:
    """The metrics at a machine's port, by node. A name lacks the prefix, and is followed by its other labels."""
    found: dict[int, dict[str, float]] = {}
    for name, labels, value in re.findall(r"(?m)^shardforge_(\w+)\{(.*)\} (\S+)$", fetch(port, "/metrics")[1]):
        others = dict(re.findall(r'(\w+)="(.*?)"', labels))
        node = int(others.pop("node", 0))
        found.setdefault(node, {})[" ".join((name, *others.values()))] = float(value)
    return found


def copies(machine: ServerProcess) -> list[int]:
    """The shard of each replica on a machine's disk, in order."""
    folders = (*machine.data.glob("shards/shard_*[0-9]"), *machine.data.glob("process_*/shards/shard_*[0-9]"))
    return sorted(int(folder.name.removeprefix("shard_")) for folder in folders)


def give(machine: ServerProcess, shard: int, target: int) -> None:
    """Move a machine's replica of a shard to another of its processes, unless it is there."""

    def moved() -> bool:
        with contextlib.suppress(DatabaseError):  # the shard is changing, or the process is not known yet
            status = fetch_status(machine.advertised)
            machines = {node["id"]: node["machine"] for node in status["nodes"]}
            voters = [node for one in status["shards"] if one["id"] == shard for node in one["voters"]]
            here = [node for node in voters if machines[node] == machines.get(target)]
            if here and target not in here:
                machine.ask("shard.move", (shard, here[0], target), SECONDS_MAX)
            return here == [target]
        return False

    until(moved)
