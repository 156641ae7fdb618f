"""Play scenes on ShardForge and on PostgreSQL, and print the shortest scene of each kind of fault.

    python -m tests.interleavings.search --all --random 20000
    python -m tests.interleavings.search --all --only '^unique .*B:upsert' --every 5
    python -m tests.interleavings.search --scene 'unique committed 123 A:begin A:add B:upsert_code A:recode A:commit'

ShardForge runs in the simulator, unless `--ports` or `--large-ways` gives it real nodes.
PostgreSQL starts only if an outcome is not cached.
"""

from __future__ import annotations

import argparse
import asyncio
import re
import sys
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, nullcontext
from itertools import groupby
from pathlib import Path

from bench.servers import postgres_folder
from shardforge import limits
from tests.interleavings.judge import Judge
from tests.interleavings.playing import BrokenError, Outcome, Stage
from tests.interleavings.reference import NotRecordedError, Recorded, Recording
from tests.interleavings.scenes import LEVELS, ONE_NODE, Scene, random_scene, scenes_of_two
from tests.interleavings.servers import Servers
from tests.interleavings.simulated import simulate
from tests.large_ways import searched
from tests.paths import ROOT

SCENES_PER_CLUSTER = 400
"""The simulator collects no garbage while it runs."""
REPLAYS = 8
"""The protocol and the delays are random, and a statement may take a fast path only when its plan is cached."""

Played = tuple[Scene, Outcome | BrokenError]


def play_all(scenes: Iterable[Scene], dsns: Sequence[str] = ()) -> Iterator[Played]:
    """Play scenes on ShardForge, in an order that needs few clusters and tables."""
    ordered = sorted(scenes, key=lambda scene: (scene.nodes != ONE_NODE, scene.schema_name, scene.level))
    for _, alike in groupby(ordered, lambda scene: scene.nodes == ONE_NODE):
        left = list(alike)
        while left:
            played = _play_some(left[:SCENES_PER_CLUSTER], dsns)
            del left[: len(played)]
            yield from played


def _play_some(scenes: Sequence[Scene], dsns: Sequence[str]) -> list[Played]:
    """Play scenes on one stage, up to the first that breaks it."""
    played: list[Played] = []
    one_node = scenes[0].nodes == ONE_NODE

    async def work(stage: Stage) -> None:
        for scene in scenes:
            try:
                outcome = await stage.play(scene.schema, scene.level, scene.steps, "111" if one_node else scene.nodes)
            except BrokenError as error:
                played.append((scene, error.with_traceback(None)))
                return
            played.append((scene, outcome))

    if dsns:
        with closing(Servers(dsns)) as servers:
            asyncio.run(work(servers))
    elif mistakes := simulate(work, one_node=one_node):
        if not played:
            raise RuntimeError(mistakes)
        detail = f"in this scene or one of the {len(played) - 1} before it: {mistakes[0]}"
        played[-1] = (played[-1][0], BrokenError("a node has logged an internal error", detail))
    return played


class Report:
    """The verdicts so far."""

    def __init__(self, reference: Recorded) -> None:
        self._reference = reference
        self.accepted: Counter[str] = Counter()
        self.faults: dict[str, list[tuple[Scene, str]]] = {}
        """The scenes of each kind of fault, with their scripts."""

    def add(self, scene: Scene, ours: Outcome | BrokenError) -> str:
        """Judge a scene, and return its script."""
        if isinstance(ours, BrokenError):
            kind, detail = ours.args
            text = "\n".join([*(f"{session}: {sql};" for session, sql in scene.steps), f"-- {detail}"])
        else:
            judge = Judge(scene, ours, self._reference)
            text = script(scene, ours, judge.theirs)
            try:
                accepted, kind, step = judge.verdict()
            except NotRecordedError:
                accepted, kind, step = False, "a new outcome, which `python -m tests.interleavings.sample` judges", None
            if accepted:
                self.accepted[kind] += 1
                return text
            if step is not None:
                kind += f", at {_verb(scene.steps[step].sql)}"
        self.faults.setdefault(f"{kind} ({scene.schema_name}, {LEVELS[scene.level]})", []).append((scene, text))
        return text

    def text(self, examples: int = 1) -> str:
        lines = []
        for kind, found in sorted(self.faults.items()):
            lines.append(f"== {len(found)} scenes: {kind}")
            for scene, text in sorted(found, key=lambda one: len(one[0].words.split()))[:examples]:
                lines += [limits.command(f"python -m tests.interleavings.search --scene '{scene}'"), text, ""]
        lines += [f"{count:6} accepted: {reason}" for reason, count in self.accepted.most_common()]
        lines.append(f"{sum(map(len, self.faults.values())):6} faults of {len(self.faults)} kinds")
        return "\n".join(lines)


def _verb(sql: str) -> str:
    return "ON CONFLICT" if "ON CONFLICT" in sql else sql.split(maxsplit=1)[0]


def script(scene: Scene, ours: Outcome, theirs: Outcome) -> str:
    """The steps as ShardForge got them, with its answers, and with PostgreSQL's where they differ."""

    def both(our: str, their: str) -> str:
        return our if our == their else f"{our}   BUT PostgreSQL: {their}"

    lines = []
    for step, (session, sql) in sorted(enumerate(scene.steps), key=lambda one: ours.sent[one[0]]):
        told = both(*(f"{'waits, ' if one.waited(step) else ''}{one.answers[step]}" for one in (ours, theirs)))
        lines.append(f"{session}: {sql};" + ("" if sql.startswith(told) else f"  -- {told}"))
    for table, our, their in zip(scene.schema.tables, ours.tables, theirs.tables, strict=True):
        lines.append(f"-- {table.name} ({table.columns}): {both(our or 'empty', their or 'empty')}")
    return "\n".join(lines)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--all", nargs="?", const="committed", choices=LEVELS, help="all scenes of two at a level")
    parser.add_argument("--random", type=int, default=0, metavar="COUNT", help="random scenes of two and three")
    parser.add_argument(
        "--seed", type=int, default=0, help="the first random scene; it also chooses the nodes of --all"
    )
    parser.add_argument("--only", default="", metavar="REGEX", help="only the scenes whose text matches")
    parser.add_argument("--every", type=int, default=1, metavar="N", help="only every Nth scene")
    parser.add_argument("--scene", type=Scene.parse, help="play one scene several times, and print it with its tables")
    parser.add_argument("--examples", type=int, default=1, help="how many scenes of each kind of fault are printed")
    parser.add_argument(
        "--ports", type=int, nargs="+", default=(), help="nodes on 127.0.0.1, whose tables are replaced"
    )
    parser.add_argument("--cache", type=Path, default=ROOT / "build" / "scenes.jsonl", help="PostgreSQL's outcomes")
    parser.add_argument("--large-ways", action="store_true", help="at the gateways of tests/large_ways.py")
    options = parser.parse_args()
    if postgres_folder() is None:
        parser.error("PostgreSQL's server programs are not installed")
    scenes = list(scenes_of_two(options.seed, options.all)) if options.all else []
    scenes += map(random_scene, range(options.seed, options.seed + options.random))
    scenes = [scene for scene in scenes if re.search(options.only, str(scene))][:: options.every]
    if options.scene:
        scenes = [options.scene] * REPLAYS
        print(options.scene.schema.creation().replace("; ", ";\n") + ";")
    if not scenes:
        parser.error("no scene is chosen")
    dsns = [f"host=127.0.0.1 port={port} user=shardforge dbname=shardforge" for port in options.ports]
    with closing(Recording(options.cache)) as reference, searched() if options.large_ways else nullcontext({}) as large:
        report = Report(reference)
        for count, (scene, outcome) in enumerate(play_all(scenes, [*large.values()] or dsns), 1):
            text = report.add(scene, outcome)
            if not count % 2000:
                print(f"{count} of {len(scenes)} scenes, {len(report.faults)} kinds of fault", file=sys.stderr)
    if options.scene and not report.faults:
        print(text)
    print(report.text(options.examples))
    return 1 if report.faults else 0


if __name__ == "__main__":
    sys.exit(main())
