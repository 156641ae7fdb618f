"""Checks of a constraint that wait for the end of a statement, gathered so that many rows are checked at once."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping, MutableMapping
from dataclasses import dataclass
from typing import Any

from shardforge.scheduler.hashtables import roomy
from shardforge.scheduler.yielding import each
from shardforge.sql.execute.constraints.deferral import Deferrable, Pending
from shardforge.sql.execute.context import Run

Check = Callable[[Mapping[Any, Any], Run], Awaitable[None]]
Referenced = Callable[[Mapping[Any, Any]], Iterable[bytes]]


@dataclass(slots=True, eq=False)
class _Gathered:
    """The items of one pending check, and the queue in which it waits."""

    check: Check
    items: MutableMapping[Any, Any]
    queue: list[Pending]

    async def __call__(self, run: Run) -> None:
        await self.check(self.items, run)


class DueChecks:
    """Queues the checks of one constraint of a table."""

    def __init__(
        self,
        table: int,
        constraint: Deferrable,
        check: Check,
        merge: Callable[[Any, Any], Any] = lambda _, new: new,
        referenced: Referenced | None = None,
    ) -> None:
        """`merge` makes one value of two that an item has. `referenced` gives the keys of items; see `Pending`."""
        self._referenced = referenced
        self._merge = merge
        self._table = table
        self._constraint = constraint
        self._check = check

    def add(self, items: MutableMapping[Any, Any], run: Run, *, alone: bool = False) -> None:
        """Check these items later, with those that already wait. `alone`: at their own place in the queue."""
        if not items:
            return
        waiting: _Gathered | None = run.memo.get(self)
        if not alone and waiting is not None and waiting.queue is run.after:
            known = waiting.items
            for item, value in each(items.items()):
                known[item] = self._merge(known[item], value) if item in known else value
            waiting.items = roomy(known)
            return
        made = run.memo[self] = _Gathered(self._check, items, run.after)
        keys_of = self._referenced
        referenced = None if keys_of is None else lambda: keys_of(made.items)
        run.after.append(Pending(self._table, self._constraint, made, referenced))
