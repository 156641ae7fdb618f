"""Compares two real clusters by what pg_dump finds in them."""

from __future__ import annotations

import re
import subprocess
from collections import Counter

from tests.e2e.servers import ServerProcess

SECONDS_MAX = 600
_VARYING = re.compile(r"\\(un)?restrict|SELECT pg_catalog.setval")
"""pg_dump's random words, and the positions of sequences, which may skip numbers."""


def assert_equal_dumps(original: ServerProcess, copy: ServerProcess) -> int:
    """Return the number of lines. The rows of a table may come in any order."""
    wanted, found = _lines(original), _lines(copy)
    assert found == wanted, f"the copy lacks {list(wanted - found)[:5]}, and adds {list(found - wanted)[:5]}"
    return found.total()


def _lines(node: ServerProcess) -> Counter[tuple[str, str]]:
    """Each line, with the comment that names its object."""
    done = subprocess.run(["pg_dump", node.dsn], capture_output=True, text=True, timeout=SECONDS_MAX, check=False)
    assert done.returncode == 0, done.stderr
    lines, heading = Counter[tuple[str, str]](), ""
    for line in done.stdout.splitlines():
        heading = line if line.startswith("-- ") else heading
        if not _VARYING.match(line):
            lines[heading, line] += 1
    return lines
