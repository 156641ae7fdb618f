"""Sends the counts of changed rows from the shard leaders to the controller, which decides when to resample tables.

Each process has a *tally* of changes per table. In the controller's process, a tally is a cluster-wide total. In any
other process, it holds the changes not yet reported. Counts that are lost in a crash only delay a sample.
"""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from shardforge.ports import Clock
from shardforge.rpc.calls import NOTHING, Method
from shardforge.sql.statistics.changes import ChangeCounts
from shardforge.txn.membership import Membership

REPORT_SECONDS = 0.2
"""The report interval. It is shorter than a round of `renewal.py`, so that a table being loaded never appears idle."""


class Report(Struct, array_like=True):
    """The changes of one process's shards since its last report."""

    number: int
    tables: dict[int, tuple[int, list[bytes]]]
    """The change count and a few evenly spaced changed keys (landmarks), by table number."""


REPORT: Final = Method("statistics.report", Report, NOTHING)
COLLECT: Final = Method("statistics.collect", NOTHING, Report, seconds=0.5)


class Reports:
    """Sends this process's reports, and receives those of other processes on the controller."""

    def __init__(self, counts: ChangeCounts, membership: Membership, clock: Clock) -> None:
        self.sums = False
        """Whether the tallies are cluster-wide totals, as on the controller."""
        self._counts = counts
        self._membership = membership
        self._clock = clock
        self._made = 0
        self._last_received: dict[int, int] = {}
        """The number of the last report from each process, used to ignore duplicates."""
        membership.calls.answer(REPORT, self._on_report)
        membership.calls.answer(COLLECT, self._on_collect)

    async def wait(self) -> None:
        """Wait until a report is due."""
        await self._counts.begun.wait()
        await self._clock.sleep(REPORT_SECONDS)

    async def send(self) -> None:
        """Report the changes since the last report. If that fails, they are lost."""
        if (report := self._take()).tables:
            await self._membership.calls.to_controller(REPORT, report)

    async def collect(self) -> None:
        """Fetch and add the counts that the other processes have not reported yet."""
        for report in (await self._membership.calls.gather(COLLECT, None)).values():
            self._add(report)

    def _take(self) -> Report:
        self._counts.begun.clear()
        self._made += 1
        if self.sums:
            return Report(self._made, {})
        tallies, self._counts.tallies = self._counts.tallies, {}
        return Report(self._made, {number: (tally.count, tally.landmarks) for number, tally in tallies.items()})

    def _add(self, report: Report) -> None:
        for number, (count, landmarks) in report.tables.items():
            self._counts.add(number, count, landmarks)

    async def _on_report(self, sender: int, report: Report) -> None:
        if report.number > self._last_received.get(sender, 0):
            self._last_received[sender] = report.number
            self._add(report)

    async def _on_collect(self, _sender: int, _nothing: None) -> Report:
        return self._take()
