"""A table of figures side by side, printed as it grows and kept as JSON."""

from __future__ import annotations

import json
import os
import platform
import statistics
from collections.abc import Sequence
from pathlib import Path

FOLDER_VARIABLE = "BENCH_RESULTS"


def keep(name: str, document: object) -> None:
    """Write figures to bench/results, or to the folder that the environment names."""
    folder = Path(os.environ.get(FOLDER_VARIABLE) or Path(__file__).parent / "results")
    folder.mkdir(exist_ok=True)
    (folder / f"{name}.json").write_text(json.dumps(document, indent=2) + "\n", encoding="utf-8")


class Report:
    """Rows of one figure a server, with the ratio of ours (the last one) to each other's."""

    def __init__(self, name: str, servers: Sequence[object], width: int = 40) -> None:
        self._name, self._width = name, width
        self._columns = [*map(str, servers), *(f"/ {other}" for other in servers[:-1])]
        self._rows: dict[str, object] = {"machine": platform.platform(), "python": platform.python_version()}
        print(" " * width, *(f"{column:>15}" for column in self._columns), flush=True)

    def rounds(self, name: str, rounds: Sequence[Sequence[float]]) -> None:
        """Medians of rounds, and the medians of the rounds' ratios."""
        rows = [[*one, *(one[-1] / other if other else float("inf") for other in one[:-1])] for one in rounds]
        cells = [round(statistics.median(column), 3) for column in zip(*rows, strict=True)]
        print(f"{name:<{self._width}}", *(f"{cell:>15,.2f}" for cell in cells), flush=True)
        self._keep(name, dict(zip(self._columns, cells, strict=True)))

    def several(self, name: str, units: Sequence[str], rounds: Sequence[Sequence[Sequence[float]]]) -> None:
        """Rounds in which each server has a figure of each unit."""
        for at, unit in enumerate(units):
            self.rounds(f"{name}, {unit}", [[figures[at] for figures in one] for one in rounds])

    def figures(self, name: str, values: Sequence[float]) -> None:
        """One measurement a server."""
        self.rounds(name, [values])

    def note(self, name: str, value: object) -> None:
        """Something that is no comparison."""
        print(f"{name}: {value}", flush=True)
        self._keep(name, value)

    def _keep(self, name: str, value: object) -> None:
        self._rows[name] = value
        keep(self._name, self._rows)
