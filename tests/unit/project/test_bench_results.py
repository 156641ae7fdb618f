"""The run behind the page of benchmarks."""

from __future__ import annotations

import re
import shlex

import pytest

from bench import results
from tests.paths import ROOT


def test_the_run_goes_on_after_a_step_that_fails(capfd: pytest.CaptureFixture[str]) -> None:
    assert not results.run({"first": "json.tool no-such-file", "second": "platform"})
    durations = capfd.readouterr().out.partition("== durations")[2]
    assert re.fullmatch(r"\nfirst +\d+ s  failed with status \d\nsecond +\d+ s  ok\n", durations)


def test_a_step_that_takes_too_long_is_ended() -> None:
    assert results.run_step("timeit -n 1 -s 'import time' 'time.sleep(50)'", 0.1) == "took too long"


@pytest.mark.parametrize("name", results.STEPS)
def test_a_step_has_options_that_its_module_knows_and_the_page_names_it(name: str) -> None:
    module, *arguments = shlex.split(results.STEPS[name])
    path = ROOT.joinpath(*module.split("."))
    source = (path / "__main__.py" if path.is_dir() else path.with_suffix(".py")).read_text(encoding="utf-8")
    assert [word for word in arguments if word.startswith("--") and word not in source] == []
    assert f"`{name}`" in (ROOT / "docs" / "benchmarks.md").read_text(encoding="utf-8")
