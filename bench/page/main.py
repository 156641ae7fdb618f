"""Writes the page of benchmarks and its charts again, from the figures of the last run. It measures nothing."""

from __future__ import annotations

import json
from pathlib import Path
from string import Template
from typing import Any

from bench.options import parse
from bench.page.tables import charts, gaps

HERE = Path(__file__).parent
FIGURES = HERE / "figures.json"
REFERENCE = HERE.parents[1] / "docs" / "reference"


def files(run: dict[str, Any]) -> dict[Path, str]:
    """The page and its charts."""
    template = Template((HERE / "template.txt").read_text(encoding="utf-8"))
    drawn = {REFERENCE / "charts" / name: chart for name, chart in charts(run["steps"]).items()}
    return {REFERENCE / "benchmarks.md": template.substitute(run["setting"] | gaps(run["steps"])), **drawn}


def write() -> None:
    for path, text in files(json.loads(FIGURES.read_text(encoding="utf-8"))).items():
        path.parent.mkdir(exist_ok=True)
        path.write_text(text, encoding="utf-8")


def main() -> None:
    parse(__doc__)
    write()
