"""Differences in groups, each with the shortest script that shows one of them."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Sequence
from itertools import takewhile
from pathlib import Path
from typing import NamedTuple

EXAMPLES = 3
EXCERPT = 70


class Difference(NamedTuple):
    aspect: str
    kind: str
    subject: str
    seed: int
    statements: Sequence[str]
    theirs: str
    ours: str

    def group(self) -> str:
        """An error is grouped by its words, whatever definition has met it. Anything else is grouped by kind."""
        if self.ours.startswith("ERROR"):
            words = re.sub(r'"[^"]*"|\S*(\bd\d+|\.\w)\S*', "_", self.ours.splitlines()[0])
            return f"{self.aspect}: {words[:100]}"
        return f"{self.aspect}: {self.kind}"

    def excerpt(self) -> str:
        """Both answers, from shortly before the place where they part."""
        both = [re.sub(r"\bd\d+", "d", text).replace("\n", "\\n") for text in (self.theirs, self.ours)]
        alike = takewhile(lambda pair: pair[0] == pair[1], zip(*both, strict=False))
        start = max(len(list(alike)) - EXCERPT // 3, 0)
        return "  <>  ".join(text[start : start + EXCERPT] for text in both)

    def script(self) -> str:
        lines = [f"-- Seed {self.seed}, for psql in an empty database", "\\set ON_ERROR_ROLLBACK on"]
        lines += [one if one.startswith("\\") else f"{one};" for one in ("CREATE ROLE member", *self.statements)]
        lines += [f"-- {line}" for line in f"PostgreSQL: {self.theirs}\nShardForge: {self.ours}".splitlines()]
        return "\n".join(lines) + "\n"


def report(differences: Sequence[Difference], folder: Path) -> None:
    """Print the groups, and write the script of each example into the folder."""
    groups = defaultdict(list)
    for one in sorted(differences, key=lambda one: len(one.script())):
        groups[one.group()].append(one)
    folder.mkdir(parents=True, exist_ok=True)
    for title, members in sorted(groups.items()):
        print(f"{title} ({len(members)})")
        examples: dict[str, Difference] = {}
        for one in members:
            examples.setdefault(one.subject, one)
        for one in list(examples.values())[:EXAMPLES]:
            name = f"{one.seed}-{one.kind}-{one.aspect}.sql".replace(" ", "-")
            (folder / name).write_text(one.script(), encoding="utf-8")
            print(f"  {name} {one.subject}: {one.excerpt()}")
    print(f"-- {len(groups)} groups, as PostgreSQL <> ShardForge. The scripts are in {folder}")
