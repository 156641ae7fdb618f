"""Tracks the timing of a transaction's deferrable constraints, and its pending checks.

A constraint declares its initial timing (INITIALLY DEFERRED or not), and SET CONSTRAINTS overrides that for the
transaction. A rollback to a savepoint restores both the timing and the checks that were pending at the savepoint.

Invariant: only a rollback shortens a queue. Removing checks for any other reason creates a new queue, so a savepoint
can record a position as a queue and its length.

Source: PostgreSQL 15, AfterTriggerSetState and AfterTriggerEndSubXact in src/backend/commands/trigger.c.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import TYPE_CHECKING, Final, NamedTuple

from shardforge import limits
from shardforge.scheduler.yielding import each
from shardforge.sql.execute.constraints.early_checks import EarlyChecks
from shardforge.sql.execute.constraints.work_queue import Deferrable, Pending, Task, WorkQueue
from shardforge.sql.execute.spilling.accounts import Account
from shardforge.sql.execute.spilling.spools import Spools

if TYPE_CHECKING:
    from shardforge.sql.execute.context import ExecContext

TASK_BYTES: Final = 4096
"""The approximate plan memory that one task keeps alive."""
FEW_TASKS: Final = limits.declare(__name__, "FEW_TASKS", 1024, small=2)
"""Only tasks beyond this number are charged to the memory budget. The first ones' plans are probably cached anyway."""


class DeferralMark(NamedTuple):
    """The deferral state that a rollback to a savepoint restores."""

    checks: WorkQueue | None
    length: int
    everything: bool | None
    single: dict[int, bool]


class Deferral:
    """One transaction's deferred checks, and the timing of its deferrable constraints by oid."""

    __slots__ = ("_checks", "_early", "_everything", "_plans", "_single", "_spools")

    def __init__(self) -> None:
        self._checks: WorkQueue | None = None
        self._early: EarlyChecks | None = None
        self._spools: Spools | None = None
        self._plans: Account | None = None
        """Accounts for the memory of the tasks in `_checks`, which cannot be spilled."""
        self._everything: bool | None = None
        """The timing from the last SET CONSTRAINTS ALL."""
        self._single: dict[int, bool] = {}
        """The timings set by name since the last SET CONSTRAINTS ALL, by oid. True means deferred."""

    def __bool__(self) -> bool:
        return self._checks is not None and self._checks.length > 0

    def deferred(self, key: Deferrable) -> bool:
        """Whether the constraint's checks are currently deferred to the end of the transaction."""
        if not key.deferrable:
            return False
        override = self._single.get(key.oid, self._everything) if self._single else self._everything
        return key.initially_deferred if override is None else override

    def early_checks(self) -> EarlyChecks:
        """Return the state of early checks. It is created lazily, because most transactions have none."""
        if self._early is None:
            self._early = EarlyChecks()
        return self._early

    def _due(self, queue: WorkQueue) -> set[Task]:
        return {task for task in each(queue.tasks) if task.constraint is None or not self.deferred(task.constraint)}

    def keep_deferred(self, queue: WorkQueue, context: ExecContext) -> set[Task]:
        """Keep the work of currently deferred constraints, and return the other tasks. Raises 53100, 53200 or 53400."""
        due = self._due(queue)
        if len(due) == len(queue.tasks):
            return due
        if self._spools is None:
            self._spools = context.spools()
        if self._checks is None:
            self._checks = WorkQueue(self._spools)
        checks = self._checks
        counted = max(len(checks.tasks), FEW_TASKS)
        for pending in queue.pending(set(queue.tasks) - due):
            checks.add(pending.task, pending.items)
        if len(checks.tasks) > counted:
            if self._plans is None:
                self._plans = context.spools().account()
            self._plans.hold_bytes((len(checks.tasks) - counted) * TASK_BYTES)
        return due

    def of_table(self, table: int) -> Iterable[Pending]:
        """Return the pending work caused by changes to a table."""
        if self._checks is None:
            return []
        tasks = {task for task in each(self._checks.tasks) if task.table == table}
        return self._checks.pending(tasks) if tasks else []

    def set_all(self, *, deferred: bool) -> None:
        """Apply SET CONSTRAINTS ALL."""
        self._everything = deferred
        self._single = {}

    def set_named(self, oids: Collection[int], *, deferred: bool) -> None:
        """Apply SET CONSTRAINTS to the given constraints."""
        self._single = {**self._single, **dict.fromkeys(oids, deferred)}

    def take(self, context: ExecContext, *, everything: bool) -> tuple[WorkQueue, set[Task]] | None:
        """Remove the tasks that are no longer deferred, or with `everything` all, and return them with their queue."""
        queue = self._checks
        if queue is None or not (everything or self._due(queue)):
            return None
        self._checks = None
        self._plans = None
        return queue, set(queue.tasks) if everything else self.keep_deferred(queue, context)

    def mark(self) -> DeferralMark:
        """Return the current state, for a savepoint."""
        length = 0 if self._checks is None else self._checks.length
        return DeferralMark(self._checks, length, self._everything, self._single)

    def rollback_to(self, mark: DeferralMark) -> None:
        """Restore the timing and the pending checks saved by `mark`."""
        self._checks = mark.checks
        if self._checks is not None:
            self._checks.truncate(mark.length)
        self._everything, self._single = mark.everything, mark.single

    def close(self) -> None:
        """Release all resources at the end of the transaction."""
        if self._spools is not None:
            self._spools.close()
