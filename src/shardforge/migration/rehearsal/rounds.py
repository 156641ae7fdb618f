"""Runs a rehearsal, which replays statements from the source's log on both the source and the cluster.

1. `read` groups the logged statements into *kinds* that differ only in their values, and keeps a few *samples* of each.
2. `rehearse` tries every sample on the latest data.
3. Samples whose results differ are tried again on *matching snapshots*, which contain the same transactions on both
   sides.

The report has the worst result of each kind.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final

from shardforge.errors import QueryError
from shardforge.migration.rehearsal.identities import Identities
from shardforge.migration.rehearsal.logs import LogReader
from shardforge.migration.rehearsal.report import Outcome, Report, Result, Verdict
from shardforge.migration.rehearsal.sides import Side
from shardforge.migration.rehearsal.snapshots import Snapshots
from shardforge.migration.rehearsal.speed import Stopwatch
from shardforge.migration.rehearsal.traits import Traits
from shardforge.migration.rehearsal.trials import Trial
from shardforge.migration.rehearsal.workload import Sample, Workload
from shardforge.migration.servers import Server

type Progress = Callable[[str, int, int], None]
"""A progress callback, called with the step's name, its total size, and the amount completed."""

SNAPSHOT_SECONDS: Final = 30.0
"""The interval for taking new snapshots, because an old snapshot holds back VACUUM on the source."""


def read(source: Server, logs: Sequence[Path], samples: int, progress: Progress) -> Workload:
    """Read the statements of the source's database from the logs. Raises: 22023 if there are none, 58030."""
    with closing(source.connect()) as connection:
        connection.execute("SELECT set_config('client_encoding', current_setting('server_encoding'), false)")
        database, encoding = source.value("SELECT current_database()"), connection.info.encoding
    reader = LogReader(source.value("SHOW log_line_prefix"), "utf-8" if encoding == "ascii" else encoding)
    workload = Workload(database, samples)
    for path in logs:
        for entry in reader.entries(path, partial(progress, f"Reading {path.name}", path.stat().st_size)):
            workload.add(entry)
    workload.unreadable += reader.unreadable
    if not workload.kinds:
        hint = "Set log_statement = 'all' and lc_messages = 'C' on the source, and run the application for a while."
        raise QueryError(f'the log has no statements for database "{database}"', "22023", hint=hint)
    return workload


def rehearse(source: Server, cluster: Server, workload: Workload, timeout_seconds: float, progress: Progress) -> Report:
    """Run the samples and return the report. Raises: 55000 if no statement could be compared."""
    with (
        closing(Side(source, timeout_seconds, rests=True)) as old,
        closing(Side(cluster, timeout_seconds, rests=False)) as new,
    ):
        report = _Rehearsal(old, new, workload).run(progress)
    if len(report.not_compared) == len(report.results):
        raise QueryError("no statement in the log could be compared", "55000", detail=report.results[0].outcome.detail)
    return report


class _Rehearsal:
    """Runs the samples, and keeps the worst result for each kind of statement."""

    def __init__(self, source: Side, cluster: Side, workload: Workload) -> None:
        self._source, self._cluster, self._workload = source, cluster, workload
        self._traits, self._stopwatch = Traits((source.server, cluster.server)), Stopwatch(source, cluster)
        self._identities = Identities(source.server)
        self._results: dict[int, Result] = {}
        self._notes: set[str] = set()

    def run(self, progress: Progress) -> Report:
        samples, to_recheck = self._samples(), []
        for done, (kind, sample) in enumerate(samples):
            progress("Trying samples", len(samples), done)
            if not self._try(kind, sample, None):
                to_recheck.append((kind, sample))
        total = len(to_recheck)
        while to_recheck:
            progress("Comparing on matching snapshots", total, total - len(to_recheck))
            with closing(Snapshots(self._source, self._cluster)) as snapshots:
                snapshots.take()
                if snapshots.obstacle:
                    self._notes.add(f"matching snapshots could not be taken, because {snapshots.obstacle}")
                end = time.monotonic() + SNAPSHOT_SECONDS
                while to_recheck and time.monotonic() < end:
                    self._try(*to_recheck.pop(), snapshots)
                    progress("Comparing on matching snapshots", total, total - len(to_recheck))
        if self._workload.left_out:
            self._notes.add(f"the log has too many kinds of statement, so {self._workload.left_out:,} were skipped")
        results = sorted(self._results.values(), key=lambda result: result.rank)
        return Report(results, self._workload.unreadable, sorted(self._notes))

    def _samples(self) -> list[tuple[int, Sample]]:
        kinds = self._workload.kinds.items()
        samples = [(key, self._identities.checked(sample)) for key, kind in kinds for sample in kind.samples.values()]
        self._notes |= self._identities.notes
        return samples

    def _outcome(self, sample: Sample, snapshots: Snapshots | None) -> Outcome | None:
        if sample.user != self._identities.operator and (trap := self._traits.trap(as_operator=not sample.user)):
            reason = f"{trap} could run code with your privileges: rehearse as the session's own user"
            return Outcome(Verdict.NOT_COMPARED, reason)
        return Trial(sample, self._source, self._cluster, self._traits, self._stopwatch).run(snapshots)

    def _try(self, kind: int, sample: Sample, snapshots: Snapshots | None) -> bool:
        """Try a sample. Returns False if it must be retried on matching snapshots."""
        worst = self._results.get(kind)
        if worst is not None and worst.outcome.verdict < Verdict.SLOWER:
            return True
        try:
            outcome = self._outcome(sample, snapshots)
        except (QueryError, RecursionError) as error:
            outcome = Outcome(Verdict.NOT_COMPARED, f"it could not be examined: {error}")
        if outcome is None:
            return False
        result = Result(self._workload.kinds[kind].calls, sample, outcome)
        if worst is None or result.rank < worst.rank:
            self._results[kind] = result
        return True
