"""The processes of a real machine, and the shards in their folders."""

from __future__ import annotations

import contextlib
from pathlib import Path

import msgspec

from shardforge.cli.cluster import ask_status
from shardforge.cli.remote import Remote
from shardforge.errors import DatabaseError
from tests.e2e.servers import ServerProcess
from tests.e2e.waiting import SECONDS_MAX, until


def processes(machine: ServerProcess) -> dict[int, int]:
    """The process ids, by the processes' numbers."""
    assert machine.process is not None
    parent = machine.process.pid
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


def copies(machine: ServerProcess) -> list[int]:
    """The shard of each replica on a machine's disk, in order."""
    folders = (*machine.data.glob("shards/shard_*[0-9]"), *machine.data.glob("process_*/shards/shard_*[0-9]"))
    return sorted(int(folder.name.removeprefix("shard_")) for folder in folders)


def give(machine: ServerProcess, shard: int, target: int) -> None:
    """Move a machine's replica of a shard to another of its processes, unless it is there."""

    def moved() -> bool:
        with contextlib.suppress(DatabaseError):  # the shard is changing, or the process is not known yet
            status = ask_status(machine.advertised)
            machines = {node["id"]: node["machine"] for node in status["nodes"]}
            voters = [node for one in status["shards"] if one["id"] == shard for node in one["voters"]]
            here = [node for node in voters if machines[node] == machines.get(target)]
            if here and target not in here:
                Remote(machine.advertised).ask(
                    "shard.move", msgspec.msgpack.encode((shard, here[0], target)), SECONDS_MAX
                )
            return here == [target]
        return False

    until(moved)
