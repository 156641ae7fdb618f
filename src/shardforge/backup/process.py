"""Identifies the process that makes a backup.

The identity is recorded in an unfinished backup, so that other processes can check whether its maker is still running.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from shardforge import unpatched

_START_FIELD: Final = 19
"""The index of `starttime` among the fields after the command name in /proc/PID/stat."""

_making: set[tuple[str, str]] = set()


@dataclass(frozen=True)
class Process:
    """The identity of a process, and its access to the clock and the process table."""

    host: str
    pid: int
    wall_us: Callable[[], int]
    birth_of: Callable[[int], str | None] = lambda _pid: None
    """Returns a pid's start time: empty if it is unavailable, or None if there is no such process."""
    namespace: str = ""
    """Identifies the boot and the pid namespace in which `pid` is valid. A host name alone does not identify them."""
    making: set[tuple[str, str]] = field(default_factory=set)
    """The backups that this process is making, as (destination id, backup id)."""


def this_process() -> Process:
    """Return the identity of the current process."""
    host, pid = socket.gethostname(), os.getpid()
    return Process(host, pid, lambda: unpatched.wall_ns() // 1000, _birth_of, _namespace(), _making)


def _namespace() -> str:
    try:
        boot = Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
        return f"{boot} {Path('/proc/self/ns/pid').readlink()}"
    except OSError:
        return ""


def _birth_of(pid: int) -> str | None:
    try:
        with suppress(PermissionError):  # it runs as another user
            os.kill(pid, 0)
        fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
    except ProcessLookupError:
        return None
    except OSError:
        return ""
    return None if fields[0] == b"Z" else fields[_START_FIELD].decode()
