"""When deferrable constraints are checked in a transaction, and the checks that are still due.

A constraint says how it begins (INITIALLY DEFERRED or not); SET CONSTRAINTS changes that for the transaction, and a
rollback to a savepoint brings back both the timing and the checks that were due then.
Invariant: a list of checks is only appended to; taking some away makes a new one, so that a mark is its length.
Source: PostgreSQL 15, AfterTriggerSetState and AfterTriggerEndSubXact in src/backend/commands/trigger.c.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator
from typing import TYPE_CHECKING, NamedTuple, Protocol

from shardforge.scheduler.yielding import each

if TYPE_CHECKING:
    from shardforge.sql.execute.context import Run

DeferredCheck = Callable[["Run"], Awaitable[None]]


class Deferrable(Protocol):
    """A constraint, as far as its timing goes."""

    @property
    def oid(self) -> int: ...
    @property
    def deferrable(self) -> bool: ...
    @property
    def initially_deferred(self) -> bool: ...


class Pending(NamedTuple):
    """Work that waits for the end of a statement: a check, a foreign key's action or an AFTER trigger."""

    table: int
    """The table whose change has brought it about."""
    constraint: Deferrable | None
    """The constraint that may defer it to the end of the transaction."""
    work: DeferredCheck
    referenced: Callable[[], Iterable[bytes]] | None = None
    """Gives the keys of the rows that the work locks, if it is the check of a foreign key to a primary key."""


def referenced_by(queued: Collection[Pending]) -> Iterator[bytes]:
    """The rows that the work locks before it does anything else."""
    for pending in each(queued):
        if pending.referenced is None:
            return
        yield from pending.referenced()


class DeferralMark(NamedTuple):
    """The deferral state that a rollback to a savepoint restores."""

    checks: list[Pending]
    length: int
    everything: bool | None
    single: dict[int, bool]


class Deferral:
    """One transaction's timing of deferrable constraints, by their oids."""

    __slots__ = ("_checks", "_everything", "_single")

    def __init__(self) -> None:
        self._checks: list[Pending] = []
        self._everything: bool | None = None
        """The timing that SET CONSTRAINTS ALL set last."""
        self._single: dict[int, bool] = {}
        """The timings set for single constraints since."""

    def __bool__(self) -> bool:
        return bool(self._checks)

    def deferred(self, key: Deferrable) -> bool:
        """Whether the constraint's checks wait for the end of the transaction now."""
        if not key.deferrable:
            return False
        said = self._single.get(key.oid, self._everything) if self._single else self._everything
        return key.initially_deferred if said is None else said

    def defers(self, pending: Pending) -> bool:
        """Keep the work for the end of the transaction if its constraint is deferred now; whether it is."""
        if pending.constraint is None or not self.deferred(pending.constraint):
            return False
        self._checks.append(pending)
        return True

    def of_table(self, table: int) -> list[Pending]:
        """The work that changes of a table have left."""
        return [pending for pending in each(self._checks) if pending.table == table]

    def set_all(self, *, deferred: bool) -> None:
        """SET CONSTRAINTS ALL."""
        self._everything = deferred
        self._single = {}

    def set_some(self, oids: Collection[int], *, deferred: bool) -> None:
        """SET CONSTRAINTS of some."""
        self._single = {**self._single, **dict.fromkeys(oids, deferred)}

    def take(self, *, everything: bool) -> list[Pending]:
        """The work that is no longer deferred, or all of it. It is then no longer kept."""
        taken: list[Pending] = []
        kept: list[Pending] = []
        for pending in each(self._checks):
            waits = not everything and pending.constraint is not None and self.deferred(pending.constraint)
            (kept if waits else taken).append(pending)
        self._checks = kept
        return taken

    def mark(self) -> DeferralMark:
        """The current state, for a savepoint."""
        return DeferralMark(self._checks, len(self._checks), self._everything, self._single)

    def rollback_to(self, mark: DeferralMark) -> None:
        """Timing and checks as they were."""
        self._checks = mark.checks[: mark.length]
        self._everything, self._single = mark.everything, mark.single
