"""Writes the page of benchmarks and its charts again, from the figures of the last run. It measures nothing."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path
from string import Template
from typing import Any

from bench.options import parse
from bench.page import curve
from bench.page.tables import charts, gaps

HERE = Path(__file__).parent
FIGURES = HERE / "figures.json"
CURVE = HERE / "curve.json"
REFERENCE = HERE.parents[1] / "docs" / "reference"


def files() -> dict[Path, str]:
    """The page and its charts."""
    run, measured = (json.loads(path.read_text(encoding="utf-8")) for path in (FIGURES, CURVE))
    words = run["setting"] | gaps(run["steps"]) | {"curve": curve.table(measured["points"])}
    words |= {f"curve_{name}": value for name, value in measured["setting"].items()}
    drawn = charts(run["steps"]) | {"curve.svg": curve.chart(measured["points"])}
    text = Template((HERE / "template.txt").read_text(encoding="utf-8")).substitute(words)
    return {REFERENCE / "benchmarks.md": text} | {REFERENCE / "charts" / name: one for name, one in drawn.items()}


def write() -> None:
    for path, text in files().items():
        path.parent.mkdir(exist_ok=True)
        path.write_text(text, encoding="utf-8")


def add_to_curve(setting: Mapping[str, str], point: Mapping[str, Any]) -> None:
    """Keep one point, and write the page. The points of another machine, commit or build are dropped."""
    before = json.loads(CURVE.read_text(encoding="utf-8"))
    points = before["points"] if before["setting"] == setting else {}
    points[f"{point['cluster']} {point['load']}"] = {name: one for name, one in point.items() if name != "messages"}
    CURVE.write_text(json.dumps({"setting": setting, "points": points}, indent=1) + "\n", encoding="utf-8")
    write()


def main() -> None:
    parse(__doc__)
    write()
