"""A statement about partitioned tables, before its partitions are chosen (`preparing/partition_plans.py`)."""

from __future__ import annotations

from typing import NamedTuple

from shardforge.sql.bind.tree import BoundStatement
from shardforge.sql.execute import Executable
from shardforge.sql.execute.partition_choice import PartitionChoice
from shardforge.sql.session.plan_cache.dependencies import Dependencies
from shardforge.sql.session.plan_cache.route import Route
from shardforge.sql.session.plan_cache.tables_used import TableUse


class Outline:
    """What the plans for some partitions are made of. It is a part of their keys in the cache."""

    def __init__(self, bound: BoundStatement, choice: PartitionChoice) -> None:
        self.bound = bound
        self.choice = choice
        self.combinations = 0
        """How many plans it has needed that have several partitions."""


class PartitionPlan(NamedTuple):
    """The plan of an outline for some partitions."""

    executable: Executable
    dependencies: Dependencies
    locks: tuple[TableUse, ...]
    route: Route
