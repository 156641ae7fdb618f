"""The run behind the page of benchmarks."""

from __future__ import annotations

import json
import re
import shutil
import sys
from pathlib import Path

import pytest

from bench import results
from bench.__main__ import BENCHMARKS, main
from bench.page import main as page
from tests.e2e.soaks.rows import soaks_of
from tests.paths import ROOT


def test_the_run_goes_on_after_a_step_that_fails(capfd: pytest.CaptureFixture[str]) -> None:
    kept = {}
    keeping = "timeit -n 1 -r 1 -s 'from bench.report import keep' 'keep(\"any\", dict(rate=7))'"
    assert not results.run({"first": "json.tool no-such-file", "second": keeping}, kept.__setitem__)
    assert kept == {"second": {"rate": 7}}
    durations = capfd.readouterr().out.partition("== durations")[2]
    assert re.fullmatch(r"\nfirst +\d+ s  failed with status \d\nsecond +\d+ s  ok\n", durations)


def test_the_page_and_its_charts_are_those_of_the_kept_figures() -> None:
    for path, text in page.files().items():
        assert path.read_text(encoding="utf-8") == text, "run `python -m bench page`"


def test_the_page_waits_for_all_steps_of_one_commit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(results, "UNDER_WAY", tmp_path / "run.json")
    monkeypatch.setattr(page, "FIGURES", tmp_path / "figures.json")
    monkeypatch.setattr(page, "write", lambda: None)
    first, *others = results.STEPS
    results.note({"commit": "old"}, first, {})
    for step in others:
        results.note({"commit": "new"}, step, {})
    assert not page.FIGURES.exists()
    results.note({"commit": "new"}, first, {})
    assert json.loads(page.FIGURES.read_text())["steps"].keys() == results.STEPS.keys()


def test_the_curve_compares_each_load_with_three_nodes_of_one_commit(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(page, "CURVE", shutil.copyfile(page.CURVE, tmp_path / "curve.json"))
    monkeypatch.setattr(page, "REFERENCE", tmp_path)

    def published(commit: str, cluster: str, share: float) -> str:
        point = {"cluster": cluster, "load": "saas-declared", "share": share, "cores": int(cluster), "a_second": 3000}
        page.add_to_curve({"machine": "any", "commit": commit, "build": "compiled"}, point)
        return (tmp_path / "benchmarks.md").read_text(encoding="utf-8")

    published("old", "3", 1.0)
    assert "| order | 3,000 | 0.80 |\n" in published("old", "6", 0.8)
    assert "| order |" not in published("new", "48", 1.0)
    assert "| On 48 |\n|---|---|---|\n| order | 3,000 | 0.80 |\n" in published("new", "3", 1.25)


def test_a_step_that_takes_too_long_is_ended() -> None:
    assert results.run_step("timeit -n 1 -s 'import time' 'time.sleep(50)'", 0.1) == "took too long"


@pytest.mark.slow
@pytest.mark.parametrize("name", sorted(BENCHMARKS.keys() - {"entries"}))
def test_a_benchmark_has_the_options_that_steps_give_it(name: str, capsys, monkeypatch) -> None:
    monkeypatch.setattr(sys, "argv", [])
    with pytest.raises(SystemExit, match="0"):
        main(name, "--help")
    given = " ".join(step for step in results.STEPS.values() if step.startswith(f"bench {name} "))
    assert set(re.findall(r"--\S+", given)) <= set(capsys.readouterr().out.split())


@pytest.mark.parametrize("name", results.STEPS)
def test_a_step_exists_and_the_page_names_it(name: str) -> None:
    module, *words = results.STEPS[name].split()
    assert words[0] in BENCHMARKS if module == "bench" else soaks_of(*words)
    assert f"`{name}`" in (ROOT / "docs" / "reference/benchmarks.md").read_text(encoding="utf-8")
