"""A statement about partitioned tables, before its partitions are chosen (`preparing/partition_plans.py`)."""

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
    """What the plans for some partitions are made of. It owns these plans, so they end with it."""

    def __init__(self, bound: BoundStatement, choice: PartitionChoice) -> None:
        self.bound = bound
        self.choice = choice
        self.combinations = 0
        """How many plans it has needed that have several partitions."""
        self.numbers: dict[object, int] = {}
        """The number of each of its plans in `PartitionPlans`, by the plan's partitions."""
        self.plans: dict[int, tuple[object, PartitionPlan]] = {}


class PartitionPlan(NamedTuple):
    """The plan of an outline for some partitions."""

    executable: Executable
    dependencies: Dependencies
    locks: tuple[TableUse, ...]
    route: Route


class PartitionPlans:
    """Bounds the plans of all outlines together. The least recently used goes first.

    It keeps no plan alive. Each new partition ends the outlines of its table, whose plans hold all its former bounds.
    """

    def __init__(self, size_max: int) -> None:
        self._size_max = size_max
        self._owners: OrderedDict[int, ref[Outline]] = OrderedDict()
        self._made = 0

    def get(self, outline: Outline, partitions: object) -> PartitionPlan | None:
        """The plan of an outline for some partitions, now the most recently used."""
        number = outline.numbers.get(partitions)
        if number is None:
            return None
        self._owners.move_to_end(number)
        return outline.plans[number][1]

    def put(self, outline: Outline, partitions: object, plan: PartitionPlan) -> None:
        """Keep a plan, in the place of any for the same partitions."""
        self._made += 1
        number = outline.numbers.setdefault(partitions, self._made)
        outline.plans[number] = partitions, plan
        self._owners[number] = ref(outline)
        if len(self._owners) > self._size_max:
            oldest, owner = self._owners.popitem(last=False)
            if (alive := owner()) is not None:
                del alive.numbers[alive.plans.pop(oldest)[0]]
