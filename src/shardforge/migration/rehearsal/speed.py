"""Detects statements that are much slower on the cluster, and suggests indexes for them."""

from __future__ import annotations

import re
from typing import Final

from shardforge.migration.rehearsal.answers import Answer
from shardforge.migration.rehearsal.report import Outcome, Verdict
from shardforge.migration.rehearsal.sides import TIMED_OUT, Side
from shardforge.migration.rehearsal.workload import Sample

FACTOR: Final = 20
"""The slowdown factor above which a query is reported. Up to 10 is normal even with the same plan on both sides."""
_NOTICED_SECONDS: Final = 0.1
_WORTH_AN_INDEX_SECONDS: Final = 0.01
_REPEATS: Final = 5
_HINT: Final = re.compile(r"Hint: (CREATE INDEX .*); -- in database ")
_USED: Final = re.compile(r'(?:Scan(?: Backward)? using|Bitmap Index Scan on) ((?:"[^"]*")+|\S+)')
_INDEXES: Final = "SELECT quote_ident(indexname), indexdef FROM pg_indexes WHERE schemaname <> 'pg_catalog'"


def patience_seconds(there: Answer) -> float:
    """Return the run time on the cluster beyond which a query certainly counts as much slower."""
    return (FACTOR + 1) * there.seconds + 2 * _NOTICED_SECONDS


class Stopwatch:
    """Compares execution times on the two sides."""

    def __init__(self, source: Side, cluster: Side) -> None:
        self._source, self._cluster = source, cluster
        here = dict(cluster.server.rows(_INDEXES))
        self._missing = {name: text for name, text in source.server.rows(_INDEXES) if name not in here}

    def of_query(self, sample: Sample, there: Answer, here: Answer) -> Outcome | None:
        """Return a SLOWER outcome if a query is much slower on the cluster, or else None.

        The best of several runs is compared, because the first includes planning and cache warm-up, and any run can be
        noisy.
        """
        if here.seconds - self._cluster.round_trip_seconds < _WORTH_AN_INDEX_SECONDS:
            return None
        for _ in range(_REPEATS):
            here = _faster(here, self._cluster.run(sample, patience_seconds=patience_seconds(there)))
            there = _faster(there, self._source.run(sample))
            if self._extra_seconds(there, here) < _WORTH_AN_INDEX_SECONDS:
                return None
            if here.seconds > 10 * _NOTICED_SECONDS:
                break
        indexes = self._missing_indexes(self._source.plan(sample)) or _found(_HINT, self._cluster.plan(sample))
        if not indexes and self._extra_seconds(there, here) < _NOTICED_SECONDS:
            return None
        old_ms, new_ms = round(1000 * there.seconds, 2), round(1000 * here.seconds, 2)
        more = "more than " * (here.sqlstate == TIMED_OUT)
        detail = f"It takes {old_ms:,.1f} ms on the source, and {more}{new_ms:,.1f} ms on the cluster."
        return Outcome(Verdict.SLOWER, detail, source_ms=old_ms, cluster_ms=new_ms, indexes=indexes)

    def compare_plans(self, there: Answer, here: Answer) -> Outcome | None:
        """Compare the plans of a statement that cannot be executed.

        Returns a SLOWER outcome if the cluster's plan suggests an index, and the source's plan uses one that the
        cluster lacks.
        """
        if _found(_HINT, here) and (indexes := self._missing_indexes(there)):
            return Outcome(Verdict.SLOWER, "Its plan reads far more rows on the cluster.", indexes=indexes)
        return None

    def _extra_seconds(self, there: Answer, here: Answer) -> float:
        """Return the extra seconds that the cluster takes, or 0 if it is within FACTOR.

        Both times are adjusted to the shorter of the two network round trips.
        """
        trips = self._source.round_trip_seconds, self._cluster.round_trip_seconds
        old, new = max(there.seconds - trips[0], 0) + min(trips), here.seconds - trips[1] + min(trips)
        return new - old if new > FACTOR * old else 0.0

    def _missing_indexes(self, plan: Answer) -> tuple[str, ...]:
        return tuple(self._missing[name] for name in _found(_USED, plan) if name in self._missing)


def _faster(best: Answer, other: Answer) -> Answer:
    return other if not other.sqlstate and other.seconds < best.seconds else best


def _found(pattern: re.Pattern[str], plan: Answer) -> tuple[str, ...]:
    return tuple(sorted({found for row in plan.rows for found in pattern.findall(row[0] or "")}))
