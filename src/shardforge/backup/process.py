"""The process that makes a backup. It signs an unfinished one, so that others can tell whether it is still at work."""

from __future__ import annotations

import os
import socket
from collections.abc import Callable
from typing import NamedTuple

from shardforge import unpatched


class Process(NamedTuple):
    """A process as backups see it."""

    host: str
    pid: int
    wall_us: Callable[[], int]
    is_running: Callable[[int], bool] = lambda _pid: False
    """Whether another process of this host runs."""


def this_process() -> Process:
    """The process of the operating system."""
    return Process(socket.gethostname(), os.getpid(), lambda: unpatched.wall_ns() // 1000, _is_running)


def _is_running(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    except PermissionError:
        return True
    return True
