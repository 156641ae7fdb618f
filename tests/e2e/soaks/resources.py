"""A limit on a real node's memory, and what the node uses of memory and disk. It needs Linux."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from tests.e2e.clusters import ClusterProcesses
from tests.e2e.servers import ServerProcess
from tests.e2e.waiting import until

MB = 1 << 20
SAMPLE_SECONDS = 0.05


def _own_group() -> tuple[Path, str]:
    """The control group that has this process's memory, and the name of a limit's file."""
    paths = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    if "memory" in paths:
        return Path(f"/sys/fs/cgroup/memory{paths['memory']}"), "memory.limit_in_bytes"
    return Path(f"/sys/fs/cgroup{paths.get('', '')}"), "memory.max"


@contextmanager
def limited_group(limit_bytes: int) -> Iterator[Path]:
    """The file of members of a new control group with the limit. Raises OSError where that is refused."""
    own, name = _own_group()
    group = own / f"shardforge-{os.getpid()}"
    members = group / "cgroup.procs"
    group.mkdir()
    try:
        with (group / name).open("r+") as limit:  # it is missing unless the parent hands the controller down
            limit.write(str(limit_bytes))
        try:
            yield members
        finally:
            until(lambda: not members.read_text())  # workers end soon after their node
    finally:
        group.rmdir()


def memory_of(pid: int) -> int:
    """The bytes of a process and its descendants that belong to no file, swapped ones too."""
    size = 0
    with suppress(FileNotFoundError, ProcessLookupError):  # processes and threads end at any time
        lines = Path(f"/proc/{pid}/status").read_text().splitlines()
        size += sum(int(line.split()[1]) << 10 for line in lines if line.startswith(("RssAnon", "VmSwap")))
        for thread in Path(f"/proc/{pid}/task").iterdir():
            size += sum(memory_of(int(child)) for child in (thread / "children").read_text().split())
    return size


def peak_memory(cluster: ClusterProcesses, work: Callable[[], None], seconds_max: float) -> int:
    """Do some work, and return the most memory that a node had meanwhile. Raises TimeoutError."""
    pool, deadline, peak = ThreadPoolExecutor(1), time.monotonic() + seconds_max, 0
    working = pool.submit(work)
    pool.shutdown(wait=False)
    while True:
        peak = max([peak, *map(memory_of, pids_of(cluster))])
        if wait([working], SAMPLE_SECONDS).done or time.monotonic() > deadline:
            working.result(timeout=0)
            return peak


def pids_of(cluster: ClusterProcesses) -> list[int]:
    """Those of the nodes, which another thread may start and kill."""
    return [process.pid for node in list(cluster.nodes.values()) if (process := node.process)]


def disk_of(folder: Path) -> int:
    """The bytes that the files in a folder take."""
    size = 0
    for parent, _, names in os.walk(folder):
        for name in names:
            with suppress(FileNotFoundError):
                size += Path(parent, name).stat().st_blocks * 512
    return size


def limit_memory(node: ServerProcess, limit_bytes: int, stack: ExitStack) -> None:
    """Give a node a limit before its start. The kernel enforces it if this process may make a control group."""
    node.forks = False
    try:
        node.prefix = ("sh", "-c", 'echo $$ > "$0" && exec "$@"', str(stack.enter_context(limited_group(limit_bytes))))
        print(f"A control group enforces the limit of {limit_bytes // MB} MB.", flush=True)
    except OSError as error:
        node.settings["SHARDFORGE_CLUSTER_MEMORY"] = f"{limit_bytes // MB}MB"
        print(f"The limit of {limit_bytes // MB} MB is measured, but not enforced: {error}", flush=True)
