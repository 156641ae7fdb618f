"""The plans that the sessions of one process share."""

from __future__ import annotations

from collections import OrderedDict
from typing import Any, Final

from shardforge.scheduler.waiting import Signal
from shardforge.sql.catalog.kinds import StoredRelation
from shardforge.sql.session.plan_cache.outline import PartitionPlans
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.plan_cache.templates import Form
from shardforge.sql.session.plan_cache.tenants.models import Models
from shardforge.sql.session.plan_cache.tenants.shapes import Shape, shape_of

CALLS_MAY_YIELD = False  # all sessions share its state


SHARED_TEXT_MAX: Final = 1 << 20
"""The plan of a longer statement is not looked for, and not kept: to hash 50 MB takes 25 ms."""
COMMAND_TEXT_MAX: Final = 200
COMMANDS_MAX: Final = 200
PARTITION_PLANS_FACTOR: Final = 4
"""For each statement that the cache may keep, it keeps this many plans of chosen partitions."""
_EVICTIONS_NOTED: Final = 10_000


class Recent[T]:
    """At most `size_max` values, of which the least recently used goes first."""

    def __init__(self, size_max: int) -> None:
        self._size_max = size_max
        self._values: OrderedDict[Any, T] = OrderedDict()
        self._evicted: set[int] = set()

    def count(self) -> int:
        """How many values it keeps."""
        return len(self._values)

    def get(self, key: object) -> T | None:
        """The value, now the most recently used."""
        found = self._values.get(key)
        if found is not None:
            self._values.move_to_end(key)
        return found

    def put(self, key: object, value: T) -> None:
        """Keep a value."""
        self._values[key] = value
        if len(self._values) > self._size_max:
            if len(self._evicted) >= _EVICTIONS_NOTED:
                self._evicted.clear()
            self._evicted.add(hash(self._values.popitem(last=False)[0]))

    def has_evicted(self, key: object) -> bool:
        """Whether the key has lately had to make room."""
        return hash(key) in self._evicted


class PlanCache:
    """A key has no version of the catalog. So a plan that is outdated stays until its successor takes its place."""

    def __init__(self, size_max: int, copies_max: int = 0) -> None:
        self.size_max = size_max
        self.copies_max = copies_max if size_max else 0
        self.plans: Recent[Prepared] = Recent(size_max)
        """By their texts."""
        self.forms: Recent[Form] = Recent(size_max)
        """By their templates."""
        self.partitions = PartitionPlans(PARTITION_PLANS_FACTOR * size_max)
        """The plans of outlines. They are apart, so that one table's partitions push no other plan out."""
        self.commands: Recent[Prepared] = Recent(min(size_max, COMMANDS_MAX))
        """BEGIN, SET and their like. They are apart, so that ever new values and names push no plan out."""
        self.models = Models(size_max)
        """The plans and forms once more, as other tenants look for them."""
        self.copies: Recent[Prepared | Form] = Recent(self.copies_max)
        """Models that are bound to one tenant's tables. They are apart, so that many tenants push no plan out."""
        self._shapes: Recent[tuple[StoredRelation, Shape | None]] = Recent(self.copies_max)
        self.under_way: dict[object, Signal] = {}
        """The keys whose plans are being made."""

    def count(self) -> int:
        """How many statements have a plan of their own."""
        return self.plans.count() + self.forms.count()

    def shape_of(self, relation: StoredRelation, schema: str) -> Shape | None:
        """The shape of a relation, which is worked out once for each of its descriptors."""
        known = self._shapes.get((relation.id, schema))
        if known is None or known[0] is not relation:
            known = relation, shape_of(relation, schema)
            self._shapes.put((relation.id, schema), known)
        return known[1]
