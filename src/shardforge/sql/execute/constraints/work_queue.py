"""Queues work until the end of a statement or transaction: checks, foreign key actions and AFTER triggers.

A `Task` describes the work. It belongs to a plan and stays in memory. The rows that it applies to are plain items,
which spill to a file if there are many.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Container, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final, Protocol

from shardforge.scheduler.yielding import yield_point
from shardforge.shard.calls.locks import Wish
from shardforge.sql.execute.spilling.spool import FEW_ITEMS, Section, Spool
from shardforge.sql.execute.spilling.spools import Spools

if TYPE_CHECKING:
    from shardforge.sql.execute.context import ExecContext, Run

_GATHERED: Final = 0
"""An item count which means that the items do not follow the header, but are in `_gathered`, where more can
be added.
"""


class Deferrable(Protocol):
    """The timing properties of a constraint."""

    @property
    def oid(self) -> int: ...
    @property
    def deferrable(self) -> bool: ...
    @property
    def initially_deferred(self) -> bool: ...


class Task:
    """One kind of work, such as the check of one foreign key."""

    __slots__ = ("constraint", "referenced", "table", "work")

    def __init__(
        self,
        table: int,
        constraint: Deferrable | None,
        work: Callable[[Sequence[Any], Run], Awaitable[None]],
        referenced: Callable[[Sequence[Any], ExecContext], Iterable[tuple[bytes, Wish]]] | None = None,
    ) -> None:
        self.table = table
        """The table whose modification causes this work."""
        self.constraint = constraint
        """The constraint whose timing can defer this work to the end of the transaction."""
        self.work = work
        self.referenced = referenced
        """For a foreign key check, returns the first keys that it will lock."""


class Pending:
    """A task together with the items that it must process."""

    __slots__ = ("items", "task")

    def __init__(self, task: Task, items: Sequence[Any]) -> None:
        self.task = task
        self.items = items

    def work(self, run: Run) -> Awaitable[None]:
        """Run the task on its items."""
        return self.task.work(self.items, run)


class WorkQueue:
    """An ordered queue of pending work."""

    __slots__ = ("_entries", "_gathered", "_numbers", "_spools", "tasks")

    def __init__(self, spools: Spools) -> None:
        self._spools = spools
        self.tasks: list[Task] = []
        """Every task that was ever added, without duplicates."""
        self._numbers: dict[Task, int] = {}
        self._entries: Sequence[Any] = []
        """A flat list in which each (task number, item count) header is followed by its items."""
        self._gathered: dict[Task, Sequence[Any]] = {}

    @property
    def length(self) -> int:
        """A position for `truncate`. It is 0 if nothing is pending."""
        return len(self._entries)

    def add(self, task: Task, items: Sequence[Any], *, alone: bool = True) -> None:
        """Queue a task for some items. Raises 53100, 53400 or StorageError.

        Unless `alone` is set, the items are merged with the task's earlier items that were not alone, so that they are
        processed as one batch.
        """
        if not items:
            return
        number = self._numbers.get(task)
        if number is None:
            number = self._numbers[task] = len(self.tasks)
            self.tasks.append(task)
        spools = self._spools
        if alone:
            self._entries = spools.extended(spools.extended(self._entries, [(number, len(items))]), items)
        elif task in self._gathered:
            self._gathered[task] = spools.extended(self._gathered[task], items)
        else:
            self._gathered[task] = spools.of(items)
            self._entries = spools.extended(self._entries, [(number, _GATHERED)])

    def truncate(self, length: int) -> None:
        """Discard everything added since the queue had this length. All of it must have been added with `alone`."""
        entries = self._entries
        if isinstance(entries, Spool):
            entries.truncate(length)
        else:
            self._entries = entries[:length]

    def pending(self, tasks: Container[Task]) -> Iterator[Pending]:
        """Yield the pending work of these tasks, in order."""
        entries = self._entries
        end = 0
        while end < len(entries):
            number, count = entries[end]
            task, start = self.tasks[number], end + 1
            end = start + count
            if task in tasks:
                if count == _GATHERED:
                    yield Pending(task, self._gathered[task])
                else:
                    yield Pending(task, entries[start:end] if count <= FEW_ITEMS else Section(entries, start, end))
            yield_point()

    def referenced(self, tasks: Container[Task], context: ExecContext) -> Iterator[tuple[bytes, Wish]]:
        """Yield the keys that the foreign key checks at the head of the queue will lock, so they can be locked
        together.
        """
        for pending in self.pending(tasks):
            keys_of = pending.task.referenced
            if keys_of is None:
                return
            yield from keys_of(pending.items, context)
