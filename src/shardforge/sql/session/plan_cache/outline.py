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


class ChosenPlan(NamedTuple):
    """A plan for specific values: that of an outline for their partitions, or a variant for their guards."""

    executable: Executable
    dependencies: Dependencies
    locks: tuple[TableUse, ...]
    route: Route


class PlanOwner:
    """Holds the chosen plans of one statement, which are freed with it."""

    def __init__(self) -> None:
        self.numbers: dict[object, int] = {}
        """Maps a set of partitions, or an outcome of guards, to the number of its plan in `ChosenPlans`."""
        self.plans: dict[int, tuple[object, ChosenPlan]] = {}


class Outline(PlanOwner):
    """A bound statement, and the plans built from it for specific partitions."""

    def __init__(self, bound: BoundStatement, choice: PartitionChoice) -> None:
        super().__init__()
        self.bound = bound
        self.choice = choice
        self.combinations = 0
        """The number of multi-partition plans that this outline has needed."""


class ChosenPlans:
    """Limits the total number of plans of all owners, evicting the least recently used.

    It holds only weak references, because the plans of a statement that is no longer cached can be large. For example,
    each new partition invalidates its table's outlines, whose plans reference all of the old partition bounds.
    """

    def __init__(self, size_max: int) -> None:
        self._size_max = size_max
        self._owners: OrderedDict[int, ref[PlanOwner]] = OrderedDict()
        self._made = 0

    def get(self, owner: PlanOwner, key: object) -> ChosenPlan | None:
        """Return an owner's plan for this key, if any, and mark it as most recently used."""
        number = owner.numbers.get(key)
        if number is None:
            return None
        self._owners.move_to_end(number)
        return owner.plans[number][1]

    def put(self, owner: PlanOwner, key: object, plan: ChosenPlan) -> None:
        """Cache a plan, replacing any plan for the same key."""
        self._made += 1
        number = owner.numbers.setdefault(key, self._made)
        owner.plans[number] = key, plan
        self._owners[number] = ref(owner)
        if len(self._owners) > self._size_max:
            oldest, its_owner = self._owners.popitem(last=False)
            if (alive := its_owner()) is not None:
                del alive.numbers[alive.plans.pop(oldest)[0]]
