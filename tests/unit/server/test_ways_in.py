"""Each way into a node admits the callers that docs/internals/ways-in.md names, and no way lacks a row there."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys

import pytest

from tests.paths import ROOT

pytestmark = [pytest.mark.costly, pytest.mark.needs("unshare", "ip")]

ISOLATED = ["unshare", *([] if os.geteuid() == 0 else ["--map-root-user"]), "--net"]
SECONDS_MAX = 280


def documented():
    """The cells of the table, by way and caller."""
    table = (ROOT / "docs/internals/ways-in.md").read_text(encoding="utf-8").partition("## The table")[2]
    head, _, *rows = [line.strip("| ").split(" | ") for line in table.splitlines() if line.startswith("|")]
    ways = [(f"{protocol} {way}", cells) for protocol, names, *cells in rows for way in re.findall("`(.+?)`", names)]
    assert len(dict(ways)) == len(ways), "a way has two rows"
    return {way: dict(zip(head[2:], cells, strict=True)) for way, cells in ways}


def differences(table, found):
    faults = [f"{way}: has no row" for way in found if way not in table]
    faults += [f"{way}: does not exist" for way in table if way not in found]
    return faults + [
        f"{way}: {caller} gets {found[way].get(caller)!r}, not {cell!r}"
        for way in table
        for caller, cell in table[way].items()
        if way in found and found[way].get(caller) != cell
    ]


def test_each_way_has_a_row_and_admits_only_its_callers(tmp_path):
    if subprocess.run([*ISOLATED, "true"], capture_output=True, check=False).returncode:
        pytest.skip("network namespaces are not allowed")
    python = os.environ.get("TEST_WAYS_IN_PYTHON", sys.executable)
    line = [*ISOLATED, python, "-m", "tests.unit.server.ways_in", str(tmp_path)]
    done = subprocess.run(line, cwd=ROOT, capture_output=True, text=True, timeout=SECONDS_MAX, check=False)
    assert done.returncode == 0, done.stderr
    assert not (faults := differences(documented(), json.loads(done.stdout))), "\n".join(faults)
