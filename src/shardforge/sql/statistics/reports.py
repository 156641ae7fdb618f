"""Brings the counts of changes from the shards' leaders to the controller.

In the controller's process a tally is a total. In any other it holds what is not reported yet. Counts that are lost
with a process only delay a sample.
"""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from shardforge.ports import Clock
from shardforge.rpc.calls import NOTHING, Method
from shardforge.sql.statistics.changes import ChangeCounts
from shardforge.txn.membership import Membership

REPORT_SECONDS = 0.2
"""Shorter than the renewer's round, so that a table that is being loaded does not seem to be at rest."""


class Report(Struct, array_like=True):
    """The changes of one process's shards since its last report."""

    number: int
    tables: dict[int, tuple[int, list[bytes]]]
    """The count and the landmarks, by a table's number in keys."""


REPORT: Final = Method("statistics.report", Report, NOTHING)
COLLECT: Final = Method("statistics.collect", NOTHING, Report, seconds=0.5)


class Reports:
    """One process's side of the reports."""

    def __init__(self, counts: ChangeCounts, membership: Membership, clock: Clock) -> None:
        self.sums = False
        """Whether the tallies are totals."""
        self._counts = counts
        self._membership = membership
        self._clock = clock
        self._made = 0
        self._heard: dict[int, int] = {}
        """The last report that each process has sent, since one may come twice."""
        membership.calls.answer(REPORT, self._on_report)
        membership.calls.answer(COLLECT, self._on_collect)

    async def wait(self) -> None:
        """Return when a report is due."""
        await self._counts.begun.wait()
        await self._clock.sleep(REPORT_SECONDS)

    async def send(self) -> None:
        """Report the changes since the last time. If that fails, they are not counted."""
        if (report := self._take()).tables:
            await self._membership.calls.to_controller(REPORT, report)

    async def collect(self) -> None:
        """Add what the other processes have not reported yet."""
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
        if report.number > self._heard.get(sender, 0):
            self._heard[sender] = report.number
            self._add(report)

    async def _on_collect(self, _sender: int, _nothing: None) -> Report:
        return self._take()
