"""Detects the cores and memory available to this process, including cgroup limits."""

from __future__ import annotations

import math
import os
from collections.abc import Iterator
from pathlib import Path, PurePosixPath

PROCESSES_MAX = 64
PROCESS_BYTES = 512 << 20
"""Minimum memory per process. With less, most of it would hold duplicates of the program, catalog and plans."""

_CGROUPS = Path("/sys/fs/cgroup")
_MEMBERSHIP = Path("/proc/self/cgroup")
_MEMORY_LIMITS = ("memory.max", "memory.high", "memory.limit_in_bytes")
"""The cgroup files that limit memory.

`memory.high` counts, as the kernel throttles a process above it almost to a halt.
"""


def core_count(membership: Path = _MEMBERSHIP, cgroups: Path = _CGROUPS) -> int:
    """Return the number of cores that this process can use, given its CPU affinity and cgroup quotas."""
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    for group in _groups(membership, cgroups, "cpu"):
        words = _words(group / "cpu.max") or _words(group / "cpu.cfs_quota_us") + _words(group / "cpu.cfs_period_us")
        if len(words) == 2 and words[0].isdigit():  # "max" and -1: no limit
            cores = min(cores, math.ceil(int(words[0]) / int(words[1])))
    return cores


def memory_bytes(membership: Path = _MEMBERSHIP, cgroups: Path = _CGROUPS) -> int:
    """Return the machine's memory, or the cgroup limit (of a container or systemd service) if that is lower."""
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    for group in _groups(membership, cgroups, "memory"):
        for name in _MEMORY_LIMITS:
            words = _words(group / name)
            if words and words[0].isdigit():  # "max": no limit
                memory = min(memory, int(words[0]))
    return memory


def fitting_processes(cores: int, memory: int) -> int:
    """Return the automatic number of processes: one per two cores, limited by memory.

    The remaining cores are left for RocksDB's threads, bulk loads and large queries.
    """
    return max(1, min(cores // 2, memory // PROCESS_BYTES, PROCESSES_MAX))


def _words(file: Path) -> list[str]:
    try:
        return file.read_text(encoding="ascii").split()
    except OSError:
        return []  # the root cgroup has no limits, and a container may not see its own path


def _groups(membership: Path, cgroups: Path, controller: str) -> Iterator[Path]:
    """Yield the directories of the process's cgroup and its ancestors, for cgroups v1 and v2."""
    try:
        lines = membership.read_text(encoding="utf-8", errors="surrogateescape").splitlines()
    except OSError:
        lines = []  # not Linux
    for line in lines:
        _, controllers, path = line.split(":", 2)
        if not controllers or controller in controllers.split(","):
            group = PurePosixPath(path.lstrip("/"))
            for part in (group, *group.parents):
                yield (cgroups / controller if controllers else cgroups) / part
