"""Where and on which source figures were measured, as the page of benchmarks states it."""

from __future__ import annotations

import os
import platform
import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import NoReturn

ROOT = Path(__file__).parents[1]
COMMAND_SECONDS_MAX = 60


def output(*command: str | Path) -> str:
    try:
        return subprocess.check_output(command, cwd=ROOT, text=True, timeout=COMMAND_SECONDS_MAX).strip()
    except OSError, subprocess.SubprocessError:
        return "unknown"


def machine() -> str:
    """The processor, its cores, the memory and the system."""
    cpuinfo = Path("/proc/cpuinfo")
    models = re.findall(r"^model name\s*: (.*)", cpuinfo.read_text() if cpuinfo.exists() else "", re.MULTILINE)
    gigabytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    processor = models[0] if models else platform.machine()
    return f"{processor}, {os.cpu_count()} cores, {gigabytes:.0f} GB, {platform.system()}"


def setting(refuse: Callable[[str], NoReturn]) -> dict[str, str]:
    """The machine, the commit and the build. Refuses if the source differs from the commit."""
    if output("git", "status", "--porcelain", "src"):
        refuse("the page names a commit, so commit the changes of the source first")
    is_compiled = "compiled" in output(sys.executable, "-m", "shardforge", "version")
    return {
        "machine": machine(),
        "commit": output("git", "log", "-1", "--format=%h", "src"),
        "build": "compiled" if is_compiled else "uncompiled",
    }
