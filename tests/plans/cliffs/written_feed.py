"""The statements in `written/`, over the forum. A language model wrote them in the style of applications and people.

Each is one line, and the comment above a group names its kind. A statement with LIMIT needs a total order.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from tests.combinations.schemas import Dice
from tests.plans.cliffs import forum
from tests.plans.cliffs.cases import Case

FOLDER = Path(__file__).with_name("written")


class Written(NamedTuple):
    source: str
    """Its file and line."""
    group: str
    text: str


def statements() -> Iterator[Written]:
    for file in sorted(FOLDER.glob("*.sql")):
        group = ""
        for number, line in enumerate(file.read_text(encoding="utf-8").splitlines(), 1):
            if line.startswith("--"):
                group = line.removeprefix("-- ")
            elif line:
                yield Written(f"{file.name}:{number}", group, line.removesuffix(";"))


class WrittenFeed:
    """Seeds in a row go through all statements, and then begin again with other values."""

    def __init__(self) -> None:
        self.statements = list(statements())
        Dice("written").shuffle(self.statements)  # so that a short run meets all subjects

    def __call__(self, seed: int) -> Case:
        source, group, text = self.statements[seed % len(self.statements)]
        return Case(forum.FORUM, (source,), lambda _: forum.probe(text, Dice(f"written {seed}")), group)
