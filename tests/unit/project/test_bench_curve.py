"""The benchmark of the scaling curve: its layouts, its loads on a tiny cluster, and its verdicts."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from bench.__main__ import main
from bench.cores.curve.loads import LOADS
from bench.cores.curve.rounds import cores_of
from bench.cores.layout import even_layout
from bench.cores.shapes import Shape
from bench.report import FOLDER_VARIABLE
from tests.paths import ROOT

TINY = ("--clusters=3", "--rounds=1", "--seconds=0.03", "--warm=0.01", "--clients=2")


def run(folder: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    environment = os.environ | {FOLDER_VARIABLE: str(folder)}
    command = [sys.executable, *arguments, *TINY]
    return subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(("name", "reserved"), [("3", 0), ("12", 0), ("3x4", 0), ("3x8", 3), ("12x4", 5), ("96", 5)])
def test_every_process_but_the_reserved_ones_leads_equally_many_tenants(name: str, reserved: int) -> None:
    shape = Shape.parse(name)
    layout = even_layout(shape)
    machines = {member.id: member.first for member in layout.members}
    *shards, meta = layout.shards
    assert len(layout.reserved) == reserved
    assert set(layout.reserved) <= set(meta.voters)
    assert all(len({machines[voter] for voter in shard.voters}) == 3 for shard in shards)
    assert all(layout.leaders[shard.id] in shard.voters for shard in layout.shards)
    assert not {voter for shard in shards for voter in shard.voters} & set(layout.reserved)
    assert Counter(map(len, layout.tenants(2).values())) == {2: shape.machines * shape.processes}


def test_a_reserved_controller_counts_as_a_whole_core() -> None:
    busy = {1: 0.5, 2: 0.25, 3: 0.9, 4: 0.1}
    assert cores_of(busy, reserved=(), controller=1) == 4
    assert cores_of(busy, reserved=(1, 2), controller=1) == 3.25


@pytest.mark.costly
def test_each_load_runs_and_a_missed_demand_fails_the_command(tmp_path: Path) -> None:
    loads = ["update", "transfer", "tenant-declared", "saas-declared-routed", "orm-declared", "tpcc-declared"]
    assert {LOADS[name].load for name in loads} == {variant.load for variant in LOADS.values()}
    ran = run(tmp_path, "-m", "bench", "curve", f"--loads={','.join(loads)}", "--demand=update=100,transfer=0.001")
    lines = {line["load"]: line for line in map(json.loads, ran.stdout.splitlines())}
    assert list(lines) == loads, ran.stderr
    assert ran.returncode == 1
    assert [line.partition(":")[0] for line in ran.stderr.splitlines() if "misses the demand" in line] == ["3 update"]
    assert "LockRow" in lines["tenant-declared"]["messages"]
    assert "LockRow" not in lines["saas-declared-routed"]["messages"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "error"),
    [
        ("Sale.rows += '; UPDATE product SET stock = 1'", "the rows are wrong"),
        ("Sale.declarations = 'ALTER SEQUENCE sale_id_seq CACHE 0'", "a statement has failed"),
    ],
)
def test_wrong_rows_and_a_refused_declaration_yield_no_figure(change: str, error: str, tmp_path: Path) -> None:
    program = f"from bench.cores.curve import loads, main; loads.{change}; raise SystemExit(main.main())"
    ran = run(tmp_path, "-c", program, "--loads=tenant-declared")
    assert (ran.returncode, ran.stdout) == (1, "")
    assert error in ran.stderr


@pytest.mark.parametrize(
    ("option", "error"),
    [
        ("--clusters=2x8", "3 replicas need as many machines"),
        ("--clusters=3x0", "3x0 has no process"),
        ("--loads=update-declared", "update-declared is none of"),
        ("--demand=tenant=0.7", "not among --loads"),
        ("--rounds=0", "must be positive"),
        ("--publish --warm=0.1", "the page describes the defaults"),
    ],
)
def test_bad_options_are_refused(option: str, error: str, capsys, monkeypatch) -> None:
    monkeypatch.setattr(sys, "argv", [])
    with pytest.raises(SystemExit, match="2"):
        main("curve", *option.split())
    assert error in capsys.readouterr().err
