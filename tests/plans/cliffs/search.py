"""Search for cliffs: queries whose work grows with the data here and not in PostgreSQL, or is ten times as much.

    python -m tests.plans.cliffs.search --count 6000
    python -m tests.plans.cliffs.search --feed django --first 123 --count 1 --scripts

Work is counted, never timed: the keys that ShardForge reads, beside the rows and index entries that PostgreSQL reads.
Each query runs on both with several sets of values, and the answers are compared too. Changes are rolled back.
The tables have some indexes that are added at random. A query that one of them misleads counts as a cliff.

A query consists of a few named parts. The kind of a cliff is made of those that it cannot lose and stay a cliff.
The run fails if an answer differs, or if one query in two hundred is a cliff.
"""

from __future__ import annotations

import argparse
import sys
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import closing
from dataclasses import dataclass, field
from importlib import import_module
from pathlib import Path

from bench.servers import postgres_folder, start_postgres, start_shardforge
from tests.plans.cliffs import joins_feed, wrapped_feed
from tests.plans.cliffs.cases import Case, Data, Feed, Parts, Probe
from tests.plans.cliffs.indexes import Index, random_indexes
from tests.plans.cliffs.judge import Judge, Verdict
from tests.plans.cliffs.operator_feed import OperatorFeed
from tests.plans.cliffs.recorded_feed import RecordedFeed
from tests.plans.cliffs.written_feed import WrittenFeed
from tests.plans.compare import Server

FEEDS = ("django", "sqlalchemy", "wrapped", "joins", "written", "recorded", "operator")
"""Feeds with the same tables stand together, so that those are loaded once."""
SHARE_MAX = 0.005
SEEDS_PER_INDEXES = 100
"""This many seeds in a row have the same added indexes, because building one costs as much as several queries."""
_DETAILS_SHOWN = 16


@dataclass
class Kind:
    """The cases of a feed that have one outcome for one reason, and the first of them."""

    outcome: str
    names: Parts
    seed: int
    example: list[str]
    indexes: tuple[Index, ...] = ()
    """Those that have misled the first case."""
    count: int = 0
    details: list[str] = field(default_factory=list)


class Search:
    """What the cases of one feed have shown. With `scripts`, an example has its tables and both plans."""

    def __init__(self, judge: Judge, name: str, feed: Feed, *, scripts: bool = False) -> None:
        self._judge, self._name, self._feed, self._scripts = judge, name, feed, scripts
        self.outcomes: Counter[str] = Counter()
        self.kinds: list[Kind] = []

    def run(self, seeds: Iterable[int]) -> None:
        judge, indexed = self._judge, None
        for seed in seeds:
            case = self._feed(seed)
            refusal = judge.load(case.data)
            if not refusal and indexed != (indexed := (case.data, seed // SEEDS_PER_INDEXES)):
                judge.add(random_indexes(judge.postgres, case.data.indexed, f"{self._name} {indexed[1]}"))
            verdict = refusal or judge.verdict(case.write(case.parts))
            outcome = "geometric" if case.is_geometric and verdict.outcome == "cliff" else verdict.outcome
            self.outcomes[outcome] += 1
            if outcome != "sound":
                kind = self._known_kind(case, outcome) or self._new_kind(seed, case, verdict, loaded=not refusal)
                kind.outcome, kind.count = outcome, kind.count + 1
                kind.details += [case.detail] * bool(case.detail and case.detail not in kind.details)

    def _known_kind(self, case: Case, outcome: str) -> Kind | None:
        """A case that has all parts of an earlier kind counts as one of it, which saves making it smaller."""
        alike = (kind for kind in self.kinds if kind.outcome == outcome and {*kind.indexes} <= {*self._judge.indexes})
        return next((kind for kind in alike if kind.names and set(kind.names) <= set(case.parts)), None)

    def _new_kind(self, seed: int, case: Case, verdict: Verdict, *, loaded: bool) -> Kind:
        parts = case.parts
        for place in reversed(range(len(parts))):
            plainer = (*parts[:place], "", *parts[place + 1 :])
            if loaded and parts[place] and any(plainer):
                other = self._judge.verdict(case.write(plainer).first(verdict.runs))
                if other.outcome == verdict.outcome:
                    parts, verdict = plainer, other
        kind = Kind(verdict.outcome, tuple(filter(None, parts)), seed, [f"-- {verdict.note}"])
        if loaded:
            probe = case.write(parts).first(verdict.runs)
            kind.indexes = tuple(self._judge.misleading(probe)) if verdict.outcome == "misled" else ()
            kind.example = [*self._example(case.data, kind.indexes, probe, verdict)]
        self.kinds.append(kind)
        return kind

    def _example(self, data: Data, misleading: tuple[Index, ...], probe: Probe, verdict: Verdict) -> Iterator[str]:
        if self._scripts:
            yield from (f"{statement};" for statement in data.large)
        yield from (f"{index.creating};" for index in misleading or self._judge.indexes * self._scripts)
        yield from ("BEGIN;", *(f"{statement};" for statement in probe.setup))
        if probe.again:
            yield "SAVEPOINT run;"
        for earlier in probe.runs[:-1]:
            yield from (earlier.for_psql(), "ROLLBACK TO run;")
        yield from (probe.runs[-1].for_psql(), "ROLLBACK;")
        if verdict.readings:
            ours, theirs = (" and then ".join(map(str, side)) for side in zip(*verdict.readings, strict=True))
            yield f"-- ShardForge reads {ours}, PostgreSQL {theirs}" + (
                ": without the index, and with it." if misleading else "."
            )
        else:
            yield f"-- {verdict.note}"
        if self._scripts and verdict.readings:
            yield from (f"-- {line}" for line in self._judge.plans(probe))

    def report(self) -> Iterator[str]:
        """The kinds, each with its share of the feed's queries and an example."""
        total = self.outcomes.total()
        yield f"-- Feed {self._name}: {_shares(self.outcomes)}\n"
        for kind in sorted(self.kinds, key=lambda kind: (kind.outcome, -kind.count)):
            details = ", ".join(kind.details[:_DETAILS_SHOWN]) + ", ..." * (len(kind.details) > _DETAILS_SHOWN)
            name = (" + ".join(kind.names) or "the plainest query") + f" ({details})" * bool(details)
            yield f"-- {kind.outcome.capitalize()}, {kind.count} of {total} ({kind.count / total:.1%}): {name}"
            yield f"-- Replay it with --feed {self._name} --first {kind.seed} --count 1 --scripts"
            yield from (*kind.example, "")


def _shares(outcomes: Counter[str]) -> str:
    total = outcomes.total()
    shares = (f"{name} {count} ({count / total:.1%})" for name, count in sorted(outcomes.items()))
    return f"{total} queries: {', '.join(shares)}"


def share_of_cliffs(outcomes: Counter[str]) -> float:
    """Among the queries that count: not those that are invalid, and not the cliffs of geometric types."""
    counted = outcomes.total() - outcomes["invalid"] - outcomes["geometric"]
    return (outcomes["cliff"] + outcomes["misled"]) / max(counted, 1)


def has_failed(outcomes: Counter[str]) -> bool:
    return outcomes["difference"] > 0 or share_of_cliffs(outcomes) >= SHARE_MAX


def feed_named(name: str, judge: Judge, postgres_dsn: str, traces: Path | None) -> Feed:
    """A library is loaded only for its own feed."""
    match name:
        case "operator":
            return OperatorFeed(judge)
        case "wrapped":
            return wrapped_feed.case
        case "joins":
            return joins_feed.case
        case "written":
            return WrittenFeed()
        case "recorded":
            assert traces is not None
            return RecordedFeed(traces, postgres_dsn)
    made: Feed = import_module(f"tests.plans.cliffs.{name}_feed").feed(postgres_dsn)
    return made


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--first", type=int, default=0, help="the first seed of each feed")
    parser.add_argument("--count", type=int, default=6000, help="how many queries, which the feeds share")
    parser.add_argument("--feed", choices=FEEDS, action="append", help="only this one; it may be given again")
    parser.add_argument(
        "--traces", type=Path, help="a recorded application, or a folder of them, for the feed recorded"
    )
    parser.add_argument("--baseline", type=Path, metavar="PYTHON", help="search the ShardForge of this interpreter")
    parser.add_argument("--scripts", action="store_true", help="print each example with its tables and both plans")
    arguments = parser.parse_args()
    if postgres_folder() is None:
        parser.error("PostgreSQL's server programs are not installed")
    names = arguments.feed or [name for name in FEEDS if name != "recorded" or arguments.traces]
    if "recorded" in names and not arguments.traces:
        parser.error("the feed recorded needs --traces")
    outcomes = Counter[str]()
    # Neither server analyzes in the background, or a plan would depend on when it does.
    with (
        start_postgres("autovacuum=off", "fsync=off") as theirs,
        start_shardforge(settings={"SHARDFORGE_SQL_AUTO_ANALYZE": "false"}, baseline=arguments.baseline) as ours,
        closing(Server(theirs.dsn, sharded=False)) as postgres,
        closing(Server(ours.dsn, sharded=True)) as shardforge,
    ):
        judge = Judge(postgres, shardforge)
        for name in names:
            search = Search(
                judge, name, feed_named(name, judge, theirs.dsn, arguments.traces), scripts=arguments.scripts
            )
            search.run(range(arguments.first, arguments.first - arguments.count // -len(names)))
            print("\n".join(search.report()), flush=True)
            outcomes += search.outcomes
    print(f"-- {_shares(outcomes)}\n-- {share_of_cliffs(outcomes):.2%} of those that count are cliffs or misled.")
    return int(has_failed(outcomes))


if __name__ == "__main__":
    sys.exit(main())
