"""Search for cliffs: queries whose work grows with the data here and not in PostgreSQL, or is ten times as much.

    python -m tests.plans.cliffs.search --count 6000
    python -m tests.plans.cliffs.search --feed django --first 123 --count 1 --scripts

Work is counted, never timed: the keys that ShardForge reads, beside the rows and index entries that PostgreSQL reads.
Each query runs on both at two sizes of the data, and the answers are compared too. Changes are rolled back.

A query consists of a few named parts. The kind of a cliff is made of those that it cannot lose and stay a cliff.
The run fails if an answer differs, or if one query in a hundred is a cliff.
"""

from __future__ import annotations

import argparse
import sys
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import closing
from dataclasses import dataclass, field
from importlib import import_module

from bench.servers import postgres_folder
from tests.large_ways import compared
from tests.plans.cliffs import wrapped_feed
from tests.plans.cliffs.cases import Case, Data, Feed, Parts, Probe
from tests.plans.cliffs.judge import Judge, Verdict
from tests.plans.cliffs.operator_feed import OperatorFeed
from tests.plans.compare import Server

FEEDS = ("django", "sqlalchemy", "wrapped", "operator")
SHARE_MAX = 0.01
_DETAILS_SHOWN = 16


@dataclass
class Kind:
    """The cases of a feed that have one outcome for one reason, and the first of them."""

    outcome: str
    names: Parts
    seed: int
    example: list[str]
    count: int = 0
    details: list[str] = field(default_factory=list)


class Search:
    """What the cases of one feed have shown. With `scripts`, an example has its tables and both plans."""

    def __init__(self, judge: Judge, feed: Feed, *, scripts: bool = False) -> None:
        self._judge, self._feed, self._scripts = judge, feed, scripts
        self.outcomes: Counter[str] = Counter()
        self.kinds: list[Kind] = []

    def run(self, seeds: Iterable[int]) -> None:
        for seed in seeds:
            case = self._feed(seed)
            refusal = self._judge.load(case.data)
            verdict = refusal or self._judge.verdict(case.write(case.parts))
            self.outcomes[verdict.outcome] += 1
            if verdict.outcome != "sound":
                kind = self._known_kind(case, verdict) or self._new_kind(seed, case, verdict, loaded=not refusal)
                kind.count += 1
                kind.details += [case.detail] * bool(case.detail and case.detail not in kind.details)

    def _known_kind(self, case: Case, verdict: Verdict) -> Kind | None:
        """A case that has all parts of an earlier kind counts as one of it, which saves making it smaller."""
        alike = (kind for kind in self.kinds if kind.outcome == verdict.outcome)
        return next((kind for kind in alike if kind.names and set(kind.names) <= set(case.parts)), None)

    def _new_kind(self, seed: int, case: Case, verdict: Verdict, *, loaded: bool) -> Kind:
        parts = case.parts
        for place in reversed(range(len(parts))):
            plainer = (*parts[:place], "", *parts[place + 1 :])
            if loaded and parts[place] and any(plainer):
                other = self._judge.verdict(case.write(plainer))
                if other.outcome == verdict.outcome:
                    parts, verdict = plainer, other
        example = [*self._example(case.data, case.write(parts), verdict)] if loaded else [f"-- {verdict.note}"]
        self.kinds.append(kind := Kind(verdict.outcome, tuple(filter(None, parts)), seed, example))
        return kind

    def _example(self, data: Data, probe: Probe, verdict: Verdict) -> Iterator[str]:
        if self._scripts:
            yield from (f"{statement};" for statement in data.large)
        yield from ("BEGIN;", *(f"{statement};" for statement in probe.setup), probe.query.for_psql(), "ROLLBACK;")
        if verdict.readings:
            ours, theirs = (" and then ".join(map(str, side)) for side in zip(*verdict.readings, strict=True))
            yield f"-- ShardForge reads {ours}, PostgreSQL {theirs}."
        else:
            yield f"-- {verdict.note}"
        if self._scripts and verdict.readings:
            yield from (f"-- {line}" for line in self._judge.plans(probe, Data._fields[len(verdict.readings) - 1]))

    def report(self, feed: str) -> Iterator[str]:
        """The kinds, each with its share of the feed's queries and an example."""
        total = self.outcomes.total()
        yield f"-- Feed {feed}: {_shares(self.outcomes)}\n"
        for kind in sorted(self.kinds, key=lambda kind: (kind.outcome, -kind.count)):
            details = ", ".join(kind.details[:_DETAILS_SHOWN]) + ", ..." * (len(kind.details) > _DETAILS_SHOWN)
            name = (" + ".join(kind.names) or "the plainest query") + f" ({details})" * bool(details)
            yield f"-- {kind.outcome.capitalize()}, {kind.count} of {total} ({kind.count / total:.1%}): {name}"
            yield f"-- Replay it with --feed {feed} --first {kind.seed} --count 1 --scripts"
            yield from (*kind.example, "")


def _shares(outcomes: Counter[str]) -> str:
    total = outcomes.total()
    shares = (f"{name} {count} ({count / total:.1%})" for name, count in sorted(outcomes.items()))
    return f"{total} queries: {', '.join(shares)}"


def feed_named(name: str, judge: Judge, postgres_dsn: str) -> Feed:
    """A library is loaded only for its own feed."""
    if name == "operator":
        return OperatorFeed(judge)
    if name == "wrapped":
        return wrapped_feed.case
    made: Feed = import_module(f"tests.plans.cliffs.{name}_feed").feed(postgres_dsn)
    return made


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--first", type=int, default=0, help="the first seed of each feed")
    parser.add_argument("--count", type=int, default=6000, help="how many queries, which the feeds share")
    parser.add_argument("--feed", choices=FEEDS, action="append", help="only this one; it may be given again")
    parser.add_argument("--scripts", action="store_true", help="print each example with its tables and both plans")
    arguments = parser.parse_args()
    if postgres_folder() is None:
        parser.error("PostgreSQL's server programs are not installed")
    names, outcomes = arguments.feed or FEEDS, Counter[str]()
    with (
        compared(None) as (theirs, ours),
        closing(Server(theirs, sharded=False)) as postgres,
        closing(Server(ours, sharded=True)) as shardforge,
    ):
        judge = Judge(postgres, shardforge)
        for name in names:
            search = Search(judge, feed_named(name, judge, theirs), scripts=arguments.scripts)
            search.run(range(arguments.first, arguments.first - arguments.count // -len(names)))
            print("\n".join(search.report(name)), flush=True)
            outcomes += search.outcomes
    print(f"-- {_shares(outcomes)}")
    return 1 if outcomes["difference"] or outcomes["cliff"] >= SHARE_MAX * outcomes.total() else 0


if __name__ == "__main__":
    sys.exit(main())
