"""Prints the interpreter that the Makefile makes its virtual environment with.

A CPython that is linked as one executable needs a fifth less time for short statements than one with a shared library.
So such a one is taken where the PATH has one of this one's version. Else it is this one.
"""

from __future__ import annotations

import os
import subprocess
import sys
import sysconfig
from pathlib import Path

# It ends with an error unless the interpreter can make a virtual environment and compile extensions.
QUESTION = """
import ensurepip, pathlib, sys, sysconfig
fits = sys.implementation.name == "cpython" and list(sys.version_info[:2]) == list(map(int, sys.argv[1:]))
has_headers = pathlib.Path(sysconfig.get_path("include"), "Python.h").exists()
is_shared = "libpython" in pathlib.Path("/proc/self/maps").read_text()
sys.exit(not fits or not has_headers or is_shared)
"""


def is_fast(python: str) -> bool:
    """Whether there is such a program, and it is one executable that will do. Only Linux can tell."""
    if not Path(python).is_file() or not os.access(python, os.X_OK):
        return False
    version = map(str, sys.version_info[:2])
    return subprocess.run([python, "-c", QUESTION, *version], capture_output=True, check=False).returncode == 0


def fastest() -> str:
    """This interpreter, unless it is slow and a fast one is on the PATH."""
    others = [str(Path(folder, f"python{sysconfig.get_python_version()}")) for folder in os.get_exec_path()]
    return next(filter(is_fast, [sys.executable, *others]), sys.executable)


if __name__ == "__main__":
    sys.stdout.write(fastest() + "\n")
