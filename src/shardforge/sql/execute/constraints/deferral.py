"""When deferrable constraints are checked in a transaction, and the checks that are still due.

A constraint says how it begins (INITIALLY DEFERRED or not); SET CONSTRAINTS changes that for the transaction, and a
rollback to a savepoint brings back both the timing and the checks that were due then.
Invariant: only a rollback shortens a queue; taking checks away makes a new one, so that a mark is its length.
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
"""About what a task keeps of its plan."""
FEW_TASKS: Final = limits.declare(__name__, "FEW_TASKS", 1024, small=2)
"""This many tasks are not counted, because their plans are probably cached anyway."""


class DeferralMark(NamedTuple):
    """The deferral state that a rollback to a savepoint restores."""

    checks: WorkQueue | None
    length: int
    everything: bool | None
    single: dict[int, bool]


class Deferral:
    """One transaction's timing of deferrable constraints, by their oids."""

    __slots__ = ("_checks", "_early", "_everything", "_plans", "_single", "_spools")

    def __init__(self) -> None:
        self._checks: WorkQueue | None = None
        self._early: EarlyChecks | None = None
        self._spools: Spools | None = None
        self._plans: Account | None = None
        """The memory of the tasks in `_checks`, which cannot go to a file."""
        self._everything: bool | None = None
        """The timing that SET CONSTRAINTS ALL set last."""
        self._single: dict[int, bool] = {}
        """The timings set for single constraints since."""

    def __bool__(self) -> bool:
        return self._checks is not None and self._checks.length > 0

    def deferred(self, key: Deferrable) -> bool:
        """Whether the constraint's checks wait for the end of the transaction now."""
        if not key.deferrable:
            return False
        said = self._single.get(key.oid, self._everything) if self._single else self._everything
        return key.initially_deferred if said is None else said

    def early_checks(self) -> EarlyChecks:
        """The rows that were checked before their time. Most transactions have none, so it is made when needed."""
        if self._early is None:
            self._early = EarlyChecks()
        return self._early

    def _due(self, queue: WorkQueue) -> set[Task]:
        return {task for task in each(queue.tasks) if task.constraint is None or not self.deferred(task.constraint)}

    def keep_deferred(self, queue: WorkQueue, context: ExecContext) -> set[Task]:
        """Keep the work whose constraints are deferred now, and return the other tasks. Raises: 53100, 53200, 53400."""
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
        """The work that changes of a table have left."""
        if self._checks is None:
            return []
        tasks = {task for task in each(self._checks.tasks) if task.table == table}
        return self._checks.pending(tasks) if tasks else []

    def set_all(self, *, deferred: bool) -> None:
        """SET CONSTRAINTS ALL."""
        self._everything = deferred
        self._single = {}

    def set_some(self, oids: Collection[int], *, deferred: bool) -> None:
        """SET CONSTRAINTS of some."""
        self._single = {**self._single, **dict.fromkeys(oids, deferred)}

    def take(self, context: ExecContext, *, everything: bool) -> tuple[WorkQueue, set[Task]] | None:
        """The queue, and its tasks that are no longer deferred, or all of them. Their work is then no longer kept."""
        queue = self._checks
        if queue is None or not (everything or self._due(queue)):
            return None
        self._checks = None
        self._plans = None
        return queue, set(queue.tasks) if everything else self.keep_deferred(queue, context)

    def mark(self) -> DeferralMark:
        """The current state, for a savepoint."""
        length = 0 if self._checks is None else self._checks.length
        return DeferralMark(self._checks, length, self._everything, self._single)

    def rollback_to(self, mark: DeferralMark) -> None:
        """Timing and checks as they were."""
        self._checks = mark.checks
        if self._checks is not None:
            self._checks.truncate(mark.length)
        self._everything, self._single = mark.everything, mark.single

    def close(self) -> None:
        """The transaction has ended."""
        if self._spools is not None:
            self._spools.close()
