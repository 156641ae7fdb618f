"""Defines the *outline*: a bound statement on partitioned tables whose partitions have not been chosen yet.

`preparing/partition_plans.py` chooses the partitions for each execution, and plans the outline for them.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import NamedTuple
from weakref import ref

from shardforge.sql.bind.tree import BoundStatement
from shardforge.sql.execute import Executable
from shardforge.sql.execute.partition_choice import PartitionChoice
from shardforge.sql.session.plan_cache.dependencies import Dependencies
from shardforge.sql.session.plan_cache.route import Route
from shardforge.sql.session.plan_cache.tables_used import TableUse


class Outline:
    """A bound statement, and the plans built from it for specific partitions. The plans are freed with the outline."""

    def __init__(self, bound: BoundStatement, choice: PartitionChoice) -> None:
        self.bound = bound
        self.choice = choice
        self.combinations = 0
        """The number of multi-partition plans that this outline has needed."""
        self.numbers: dict[object, int] = {}
        """Maps a set of partitions to the number of its plan in `PartitionPlans`."""
        self.plans: dict[int, tuple[object, ChosenPlan]] = {}


class ChosenPlan(NamedTuple):
    """A plan for specific values: that of an outline for their partitions, or a variant for their guards."""

    executable: Executable
    dependencies: Dependencies
    locks: tuple[TableUse, ...]
    route: Route


class PartitionPlans:
    """Limits the total number of plans of all outlines, evicting the least recently used.

    It holds only weak references, because each new partition invalidates its table's outlines, whose plans reference
    all of the old partition bounds.
    """

    def __init__(self, size_max: int) -> None:
        self._size_max = size_max
        self._owners: OrderedDict[int, ref[Outline]] = OrderedDict()
        self._made = 0

    def get(self, outline: Outline, partitions: object) -> ChosenPlan | None:
        """Return an outline's plan for these partitions, if any, and mark it as most recently used."""
        number = outline.numbers.get(partitions)
        if number is None:
            return None
        self._owners.move_to_end(number)
        return outline.plans[number][1]

    def put(self, outline: Outline, partitions: object, plan: ChosenPlan) -> None:
        """Cache a plan, replacing any plan for the same partitions."""
        self._made += 1
        number = outline.numbers.setdefault(partitions, self._made)
        outline.plans[number] = partitions, plan
        self._owners[number] = ref(outline)
        if len(self._owners) > self._size_max:
            oldest, owner = self._owners.popitem(last=False)
            if (alive := owner()) is not None:
                del alive.numbers[alive.plans.pop(oldest)[0]]
