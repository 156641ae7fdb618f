"""Measure what the simulator's random runs reach, and list the functions and exception handlers that none does.

    python -m scripts.reach --for 30m --jobs 2
    python -m scripts.reach --add --seed 1000 --runs 50

It needs the source, because compiled code is not traced. The exit code is 1 if a run fails or a share is missed.
"""

from __future__ import annotations

import argparse
import ast
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial
from math import inf
from pathlib import Path

from coverage import Coverage, CoverageData

import shardforge
from shardforge.config.values import seconds_in
from shardforge.sim.search import search

SOURCE = Path(shardforge.__file__).parent
STATEMENT_SHARES = dict.fromkeys(("backup", "node", "sql/bulk", "sql/ddl/backfill", "storage", "shard"), 0.8)
HANDLER_PACKAGES = ("txn", "shard", "backup", "node")
HANDLER_SHARE = 0.5
PACKAGES = sorted({*STATEMENT_SHARES, *HANDLER_PACKAGES})


@dataclass
class Reach:
    """Whether each statement and each handler of some files has run.

    Only statements inside functions count, because an import alone runs all others.
    """

    statements: list[bool] = field(default_factory=list)
    handlers: list[bool] = field(default_factory=list)
    missed: list[str] = field(default_factory=list)

    def add(self, name: str, text: str, statements: set[int], missing: set[int]) -> None:
        """Add a file, with the first lines of its statements, and of those that have not run."""
        inside: set[int] = set()
        for node, title in _blocks(ast.parse(text)):
            lines = statements.intersection(range(node.body[0].lineno, (node.end_lineno or 0) + 1))
            if isinstance(node, ast.ExceptHandler):
                self.handlers.append(bool(lines - missing))
            else:
                inside |= lines
            if lines and lines <= missing:
                self.missed.append(f"{name}:{node.lineno}: {title}")
        self.statements += [line not in missing for line in inside]


def _blocks(tree: ast.AST) -> Iterator[tuple[ast.FunctionDef | ast.AsyncFunctionDef | ast.ExceptHandler, str]]:
    for node in ast.iter_child_nodes(tree):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            yield node, f"def {node.name}"
        elif isinstance(node, ast.ExceptHandler):
            yield node, f"except {ast.unparse(node.type) if node.type else ''}"
        yield from _blocks(node)


def measured(coverage: Coverage, package: str) -> Reach:
    """What the runs have reached of a package."""
    reach = Reach()
    for path in sorted((SOURCE / package).rglob("*.py")):
        _, statements, _, missing, _ = coverage.analysis2(str(path))
        reach.add(str(path.relative_to(SOURCE)), path.read_text(encoding="utf-8"), set(statements), set(missing))
    return reach


def has_share(title: str, reached: list[bool], wanted: float) -> bool:
    """Print a share, and return whether it is enough."""
    share = sum(reached) / len(reached)
    print(f"{title:24}{sum(reached):6} of {len(reached):5} {share:7.1%}" + f"  below {wanted:.0%}" * (share < wanted))
    return share >= wanted


def main() -> int:
    """Run the seeds, and report."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, default=1, help="the first seed")
    parser.add_argument("--runs", type=int, default=200, help="the most seeds; 0 only reports")
    parser.add_argument("--for", dest="seconds", type=seconds_in, default=inf, help="begin new seeds for so long")
    parser.add_argument("--jobs", type=int, default=1, help="how many seeds run at once")
    parser.add_argument("--add", action="store_true", help="add to the last measurement, of the same source")
    parser.add_argument("--data", type=Path, default=Path("build/reach/coverage"), help="the measurement's file")
    given = parser.parse_args()

    given.data.parent.mkdir(parents=True, exist_ok=True)
    if given.runs and not given.add:
        CoverageData(given.data).erase(parallel=True)
    files = ",".join(f"{SOURCE / package}/*" for package in PACKAGES)
    tracing = ["--parallel-mode", "--concurrency=greenlet", f"--data-file={given.data}", f"--include={files}"]
    python = [sys.executable, "-m", "coverage", "run", *tracing]
    seeds = range(given.seed, given.seed + given.runs)
    failed = search(seeds, given.seconds, given.jobs, partial(print, flush=True), python=python)

    coverage = Coverage(given.data)
    coverage.load()
    coverage.combine()
    coverage.save()
    reaches = {package: measured(coverage, package) for package in PACKAGES}
    print("\nNo run has reached:", *(line for reach in reaches.values() for line in reach.missed), "", sep="\n")
    enough = [has_share(package, reaches[package].statements, share) for package, share in STATEMENT_SHARES.items()]
    handlers = [reached for package in HANDLER_PACKAGES for reached in reaches[package].handlers]
    enough.append(has_share("exception handlers", handlers, HANDLER_SHARE))
    return int(bool(failed) or not all(enough))


if __name__ == "__main__":
    sys.exit(main())
