"""The process that makes a backup. It signs an unfinished one, so that others can tell whether it is still at work."""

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
"""The position of `starttime` behind the name in /proc/PID/stat."""

_making: set[tuple[str, str]] = set()


@dataclass(frozen=True)
class Process:
    """A process as backups see it."""

    host: str
    pid: int
    wall_us: Callable[[], int]
    birth_of: Callable[[int], str | None] = lambda _pid: None
    """When the process with an id has started; empty if the system does not tell, and None if none runs."""
    namespace: str = ""
    """The boot and the container in which ids have their meaning. Several may share one host name."""
    making: set[tuple[str, str]] = field(default_factory=set)
    """The backups that it is making, each as the id of the place and its own."""


def this_process() -> Process:
    """The process of the operating system."""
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
