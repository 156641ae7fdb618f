"""Defines the plan cache that the sessions of one process share.

It consists of several LRU caches. A *template* is a statement's text with its literals removed. An *outline* is a
statement on partitioned tables whose partitions are chosen per execution. A *model* is a plan that can be copied for
another tenant, which is a role or schema whose tables have the same definitions.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Any, Final

from shardforge.scheduler.waiting import Signal
from shardforge.sql.catalog.kinds import StoredRelation
from shardforge.sql.session.plan_cache.outline import ChosenPlans
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.plan_cache.templates import TemplatePlans
from shardforge.sql.session.plan_cache.tenants.models import Models
from shardforge.sql.session.plan_cache.tenants.shapes import Shape, shape_of

CALLS_MAY_YIELD = False  # its state is shared by all sessions


SHARED_TEXT_MAX: Final = 1 << 20
"""Longer statements bypass the cache, because hashing their text is slow (25 ms for 50 MB)."""
COMMAND_TEXT_MAX: Final = 200
COMMANDS_MAX: Final = 200
PARTITION_PLANS_FACTOR: Final = 4
"""The capacity for partition-specific plans, as a multiple of the capacity for statements."""
VARIANTS_FACTOR: Final = 2
"""The same for variants, which are plans for specific outcomes of guards."""
_TRACKED_EVICTIONS_MAX: Final = 10_000


class LruCache[T]:
    """An LRU cache of at most `size_max` values."""

    def __init__(self, size_max: int) -> None:
        self._size_max = size_max
        self._values: OrderedDict[Any, T] = OrderedDict()
        self._evicted: set[int] = set()

    def count(self) -> int:
        """Return the number of cached values."""
        return len(self._values)

    def get(self, key: object) -> T | None:
        """Return the value for a key, if any, and mark it as most recently used."""
        found = self._values.get(key)
        if found is not None:
            self._values.move_to_end(key)
        return found

    def put(self, key: object, value: T) -> None:
        """Insert a value, evicting the least recently used one if the cache is full."""
        self._values[key] = value
        if len(self._values) > self._size_max:
            if len(self._evicted) >= _TRACKED_EVICTIONS_MAX:
                self._evicted.clear()
            self._evicted.add(hash(self._values.popitem(last=False)[0]))

    def has_evicted(self, key: object) -> bool:
        """Whether the key was evicted recently."""
        return hash(key) in self._evicted


class PlanCache:
    """The plan caches of one process.

    Keys do not include a catalog version, so a stale plan stays cached until a new plan replaces it.
    """

    def __init__(self, size_max: int, copies_max: int = 0) -> None:
        self.size_max = size_max
        self.copies_max = copies_max if size_max else 0
        self.plans: LruCache[Prepared] = LruCache(size_max)
        """Plans by statement text."""
        self.forms: LruCache[TemplatePlans] = LruCache(size_max)
        """Plans by statement template."""
        self.partitions = ChosenPlans(PARTITION_PLANS_FACTOR * size_max)
        """The plans of outlines. They are separate, so that one table's partitions cannot evict other plans."""
        self.variants = ChosenPlans(VARIANTS_FACTOR * size_max)
        """The variants of plans. They are separate, so that the outcomes of one statement cannot evict other plans."""
        self.commands: LruCache[Prepared] = LruCache(min(size_max, COMMANDS_MAX))
        """BEGIN, SET and similar commands. They are separate, so that varying values and names cannot evict plans."""
        self.models = Models(size_max)
        """The entries of `plans` and `forms`, indexed so that other tenants can find and copy them."""
        self.copies: LruCache[Prepared | TemplatePlans] = LruCache(self.copies_max)
        """The copies of models for particular tenants.

        They are separate, so that many tenants cannot evict other plans.
        """
        self._shapes: LruCache[tuple[StoredRelation, Shape | None]] = LruCache(self.copies_max)
        self.under_way: dict[object, Signal] = {}
        """The keys whose plans are currently being built."""

    def count(self) -> int:
        """Return the number of statements that have their own plan."""
        return self.plans.count() + self.forms.count()

    def shape_of(self, relation: StoredRelation, schema: str) -> Shape | None:
        """Return a relation's shape (its definition without oids or schema name), computed once per descriptor."""
        known = self._shapes.get((relation.id, schema))
        if known is None or known[0] is not relation:
            known = relation, shape_of(relation, schema)
            self._shapes.put((relation.id, schema), known)
        return known[1]
