"""Work that waits for the end of a statement or of a transaction: checks, actions of foreign keys and AFTER triggers.

What is to be done is a `Task`, which belongs to a plan and stays in memory. The rows that it is done for are plain
items, which go to a file when they are many.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Container, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final, Protocol

from shardforge.scheduler.yielding import yield_point
from shardforge.shard.calls.locks import Wish
from shardforge.sql.execute.host import HasCatalog
from shardforge.sql.execute.spilling.spool import FEW_ITEMS, Section, Spool
from shardforge.sql.execute.spilling.spools import Spools

if TYPE_CHECKING:
    from shardforge.sql.execute.context import Run

_GATHERED: Final = 0
"""In place of the number of an entry's items: they are in a list of their own, which may still grow."""


class Deferrable(Protocol):
    """A constraint, as far as its timing goes."""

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
        referenced: Callable[[Sequence[Any], HasCatalog], Iterable[tuple[bytes, Wish]]] | None = None,
    ) -> None:
        self.table = table
        """The table whose change brings it about."""
        self.constraint = constraint
        """The constraint that may defer it to the end of the transaction."""
        self.work = work
        self.referenced = referenced
        """Gives the first keys that it locks, if it is the check of a foreign key."""


class Pending:
    """A task with the items that it is due for."""

    __slots__ = ("items", "task")

    def __init__(self, task: Task, items: Sequence[Any]) -> None:
        self.task = task
        self.items = items

    def work(self, run: Run) -> Awaitable[None]:
        """Do it."""
        return self.task.work(self.items, run)


class WorkQueue:
    """Pending work, in its order."""

    __slots__ = ("_entries", "_gathered", "_numbers", "_spools", "tasks")

    def __init__(self, spools: Spools) -> None:
        self._spools = spools
        self.tasks: list[Task] = []
        """Each task that it has had, once."""
        self._numbers: dict[Task, int] = {}
        self._entries: Sequence[Any] = []
        """Each entry is (the number of its task, the number of its items), followed by these items."""
        self._gathered: dict[Task, Sequence[Any]] = {}

    @property
    def length(self) -> int:
        """A position for `truncate`; 0 if nothing is pending."""
        return len(self._entries)

    def add(self, task: Task, items: Sequence[Any], *, alone: bool = True) -> None:
        """Queue a task for some items. Raises 53100, 53400 and StorageError.

        Unless `alone`, they join the task's earlier items that were not alone, so that many are checked at once.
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
        """Forget what was added since it had this length. Requires: all of that was added alone."""
        entries = self._entries
        if isinstance(entries, Spool):
            entries.truncate(length)
        else:
            self._entries = entries[:length]

    def pending(self, tasks: Container[Task]) -> Iterator[Pending]:
        """The work of these tasks."""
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

    def referenced(self, tasks: Container[Task], user: HasCatalog) -> Iterator[tuple[bytes, Wish]]:
        """The rows that the work of these tasks locks before it does anything else."""
        for pending in self.pending(tasks):
            keys_of = pending.task.referenced
            if keys_of is None:
                return
            yield from keys_of(pending.items, user)
