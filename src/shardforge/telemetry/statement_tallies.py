"""A process's running counts by statement, of which pg_stat_statements shows the sums over all processes.

A plan remembers its `Tally`, so a statement that ran before costs a few additions and no look-up.
"""

from __future__ import annotations

from typing import Final

from shardforge.telemetry.statement_metrics import Identity, StatementMetrics

STATEMENTS_MAX: Final = 5000
_KEPT_SHARE: Final = 0.95


class Tally:
    """The running count of one statement. Its identity has the oid of the role, because a name may pass to another."""

    def __init__(self, identity: Identity, text: str, search_path: str) -> None:
        self.identity = identity
        self.user = identity.user
        self.text = text
        self.search_path = search_path
        self.dropped = False
        """Whether the table has let go of it: plans then look again."""
        self.calls = 0
        self.rows = 0
        self.total = 0.0
        self.squares = 0.0
        self.least = 0.0
        self.most = 0.0
        self.misses: dict[str, int] = {}
        """How often it was planned, by the reason."""
        self._tag = ""
        self._tag_rows = 0

    def count(self, seconds: float, tag: str) -> None:
        """The statement has ended with this command tag."""
        if tag != self._tag:
            last = tag.rpartition(" ")[2]
            self._tag, self._tag_rows = tag, int(last) if last.isdecimal() else 0
        if seconds < self.least or not self.calls:
            self.least = seconds
        if seconds > self.most:
            self.most = seconds
        self.calls += 1
        self.rows += self._tag_rows
        self.total += seconds
        self.squares += seconds * seconds

    def metrics(self) -> StatementMetrics:
        """The count as of now."""
        times = self.total, self.squares, self.least, self.most
        return StatementMetrics(self.identity, self.text, self.search_path, self.calls, self.rows, *times)


class StatementTable:
    """The tallies of one process. Beyond `STATEMENTS_MAX`, those that were called least go."""

    def __init__(self) -> None:
        self.tallies: dict[Identity, Tally] = {}
        self.evictions = 0
        self.reset_us = 0
        """When all were last dropped on request, in microseconds since 1970."""

    def tally(self, identity: Identity, text: str, search_path: str) -> Tally:
        """The tally of a statement, a new one at its first run."""
        found = self.tallies.get(identity)
        if found is None:
            if len(self.tallies) >= STATEMENTS_MAX:
                self.evictions += 1
                rare = sorted(self.tallies.values(), key=_calls)
                self.drop(rare[: STATEMENTS_MAX - int(STATEMENTS_MAX * _KEPT_SHARE)])
            found = self.tallies[identity] = Tally(identity, text, search_path)
        return found

    def drop(self, tallies: list[Tally]) -> None:
        """Forget these."""
        for tally in tallies:
            tally.dropped = True
            del self.tallies[tally.identity]


def _calls(tally: Tally) -> int:
    return tally.calls
