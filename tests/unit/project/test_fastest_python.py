"""The Makefile's choice of an interpreter."""

import runpy
import sys
import sysconfig
from pathlib import Path

import pytest

from tests.paths import ROOT

SCRIPT = runpy.run_path(str(ROOT / "scripts" / "fastest_python.py"))


def python3(folder: Path, *, fast: bool) -> str:
    folder.mkdir()
    path = folder / f"python{sysconfig.get_python_version()}"
    path.write_text(f"#!/bin/sh\nexit {int(not fast)}\n")
    path.chmod(0o755)
    return str(path)


@pytest.mark.parametrize(("own", "others", "taken"), [(True, True, 0), (False, True, 1), (False, False, 0)])
def test_a_slow_interpreter_gives_way_to_the_first_fast_one_on_the_path(tmp_path, monkeypatch, own, others, taken):
    found = [python3(tmp_path / name, fast=fast) for name, fast in (("own", own), ("b", others), ("c", others))]
    monkeypatch.setattr(sys, "executable", found[0])
    monkeypatch.setenv("PATH", ":".join(str(tmp_path / name) for name in ("missing", "b", "c")))
    assert SCRIPT["fastest"]() == found[taken]
