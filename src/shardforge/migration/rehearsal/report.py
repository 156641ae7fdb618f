"""Formats the verdicts of a rehearsal as text or JSON, worst first.

A *kind* is a group of logged statements that differ only in their values. A rehearsal tries a few *samples* of each
kind on the source and on the cluster.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from enum import IntEnum, auto
from typing import Final, NamedTuple

from shardforge.migration.rehearsal.workload import Sample


class Verdict(IntEnum):
    """Verdicts from worst to best. Each kind of statement gets the worst verdict of its samples."""

    FAILS = auto()
    DIFFERS = auto()
    SLOWER = auto()
    SAME = auto()
    PLANNED = auto()
    PARSED = auto()
    NOT_COMPARED = auto()


_TITLES: Final = {Verdict.FAILS: "Fails", Verdict.DIFFERS: "Different result", Verdict.SLOWER: "Much slower"}
_DEPTHS: Final = {Verdict.PLANNED: "only planned", Verdict.PARSED: "only parsed", Verdict.NOT_COMPARED: "not compared"}
_LINE_MAX: Final = 600


class Outcome(NamedTuple):
    """The verdict on a sample, with its reason."""

    verdict: Verdict
    detail: str = ""
    sqlstate: str | None = None
    source_ms: float | None = None
    cluster_ms: float | None = None
    indexes: tuple[str, ...] = ()


class Result(NamedTuple):
    """A kind of statement, with its worst sample."""

    calls: int
    sample: Sample
    outcome: Outcome

    @property
    def rank(self) -> tuple[int, float, int]:
        """The sort key. Worse results sort first."""
        saved_ms = (self.outcome.source_ms or 0) - (self.outcome.cluster_ms or 0)
        return self.outcome.verdict, saved_ms * self.calls, -self.calls


@dataclass(frozen=True, slots=True)
class Report:
    """All results, sorted by rank."""

    results: list[Result]
    unreadable: int
    notes: list[str]

    @property
    def findings(self) -> list[Result]:
        """The results that the application would notice."""
        return [one for one in self.results if one.outcome.verdict in _TITLES]

    @property
    def not_compared(self) -> list[Result]:
        """The results for which no comparison was possible."""
        return [one for one in self.results if one.outcome.verdict is Verdict.NOT_COMPARED]

    def as_json(self) -> str:
        """Return the machine-readable report, with statements in full."""
        counts = Counter(one.outcome.verdict for one in self.results)
        fields = {
            "statements": sum(one.calls for one in self.results),
            "unreadable": self.unreadable,
            "kinds": {verdict.name.lower(): counts[verdict] for verdict in Verdict},
            "findings": [_fields(one) for one in self.findings],
            "not_compared": [_fields(one) for one in self.not_compared],
            "notes": self.notes,
        }
        return json.dumps(fields, indent=2)

    def as_text(self) -> str:
        """Return the human-readable report."""
        return "\n".join(map(_printable, self._lines()))

    def _lines(self) -> Iterator[str]:
        for calls, sample, outcome in self.findings:
            yield f"{_TITLES[outcome.verdict]} ({_counted(calls, 'call')}): {' '.join(sample.text.split())}"
            given = [*((f"${number}", value) for number, value in enumerate(sample.parameters, 1)), *sample.settings]
            if given:
                yield "  With " + ", ".join(f"{name} = {'NULL' if one is None else repr(one)}" for name, one in given)
            yield f"  {outcome.sqlstate}: {outcome.detail}" if outcome.sqlstate else f"  {outcome.detail}"
            yield from (f"  This index would help: {index}" for index in outcome.indexes)
            yield ""
        depths = Counter(_DEPTHS.get(one.outcome.verdict, "compared") for one in self.results)
        statements = _counted(sum(one.calls for one in self.results), "statement")
        counts = ", ".join(f"{count:,} {depth}" for depth, count in depths.items())
        yield f"The log has {statements} of {_counted(len(self.results), 'kind')}: {counts}."
        for reason, count in Counter(one.outcome.detail.partition(":")[0] for one in self.not_compared).most_common():
            yield f"Not compared ({_counted(count, 'kind')}): {reason}."
        if self.unreadable:
            yield f"Note: {self.unreadable:,} of the log's entries could not be read."
        yield from (f"Note: {note}." for note in self.notes)
        yield f"The application would notice {len(self.findings):,} of them." if self.findings else "No problems found."


def _fields(result: Result) -> dict[str, object]:
    calls, sample, outcome = result
    about = {"statement": sample.text, "parameters": sample.parameters, "settings": dict(sample.settings)}
    return {**outcome._asdict(), "verdict": outcome.verdict.name.lower(), "calls": calls, **about}


def _counted(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'s' * (count != 1)}"


def _printable(line: str) -> str:
    """Elide the middle of a long line, and escape control characters so that log text cannot control the terminal."""
    if len(line) > _LINE_MAX:
        line = f"{line[: _LINE_MAX // 3]} ... {line[-2 * _LINE_MAX // 3 :]}"
    return "".join(letter if letter.isprintable() else repr(letter)[1:-1] for letter in line)
