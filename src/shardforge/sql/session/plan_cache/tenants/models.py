"""Stores *models*: cached plans that other tenants may copy.

A *tenant* is a role or schema whose tables have the same definitions as another's. `preparing.tenant_plans` adds each
new plan to `Models`. After a plan cache miss, it checks the tenant's catalog against the `pattern` of each model of the
statement, and copies the first matching plan with its `rebinder`.
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass, field
from typing import Final

from shardforge.errors import DatabaseError
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.parse import parse
from shardforge.sql.plan.rebinding import NotRebindableError, Rebinder
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.plan_cache.templates import TemplatePlans
from shardforge.sql.session.plan_cache.tenants.matching import Pattern
from shardforge.sql.session.plan_cache.tenants.mentions import mentions, qualifiers_in

MODELS_PER_STATEMENT_MAX: Final = 32
"""Maximum number of models per statement. Tenants that differ in size, or in definitions, need separate models."""


@dataclass(slots=True, eq=False)
class Model:
    """A plan and the tenant that it was built for.

    Its pattern and rebinder are computed when another tenant needs them.
    """

    prepared: Prepared
    form: TemplatePlans | None
    """For a plan with parameterized literals, the literal values that it is valid for. Contains only this plan."""
    text: str
    path: tuple[str, ...]
    qualifier: str
    """The tenant schema that the statement's text names, if any."""
    pieces: tuple[str, ...]
    """The statement's text or template, split at each use of `qualifier`."""
    policies: list[object]
    _patterns: dict[str, Pattern | None] = field(default_factory=dict)
    _rebinders: dict[str, Rebinder] = field(default_factory=dict)

    def pattern(self, schema: str, catalog: CatalogSnapshot) -> Pattern | None:
        """Return what a tenant must match to replace this schema, or None if no tenant can."""
        if schema not in self._patterns:
            try:
                is_known = self._names_only_as_qualifier(schema)
                self._patterns[schema] = Pattern(self.prepared.dependencies, schema, catalog) if is_known else None
            except NotRebindableError, DatabaseError:
                self._patterns[schema] = None
        return self._patterns[schema]

    def _names_only_as_qualifier(self, schema: str) -> bool:
        """Whether the text uses the schema's name only in the positions where another tenant's name is substituted."""
        cuts = len(self.pieces) - 1 if schema and schema == self.qualifier else 0
        if cuts and any(mentions(piece, schema) for piece in self.pieces):
            return False
        return qualifiers_in([statement.node for statement in parse(self.text)], schema) == cuts

    def _holds_types(self, pattern: Pattern) -> bool:
        """Whether one of the tenant's types may appear outside the plan tree, where copying would not replace it."""
        prepared = self.prepared
        if not pattern.numbers.isdisjoint({*prepared.declared_types, *(set(prepared.parameter_types) - pattern.enums)}):
            return True
        plans = [] if self.form is None else [plan for kept in self.form.plans.values() for _, plan in kept]
        return bool(pattern.enums) and (bool(prepared.cell_readers) or any(plan.derived for plan in plans))

    def rebinder(self, schema: str, pattern: Pattern) -> Rebinder | None:
        """Return the object that copies the plan.

        If it cannot be copied, returns None and discards the schema's pattern.
        """
        if schema not in self._rebinders:
            executable, replaced, kept = self.prepared.executable, pattern.replaced.values(), pattern.kept.values()
            assert executable is not None, "a model has a plan"
            try:
                if self._holds_types(pattern):
                    raise NotRebindableError
                plans = executable.plan, executable.compiled
                self._rebinders[schema] = Rebinder(plans, replaced, kept, pattern.numbers, schema)
            except NotRebindableError, RecursionError:
                self._patterns[schema] = None
        return self._rebinders.get(schema)


class Models:
    """An LRU cache of at most `size_max` models, keyed by statement with the tenant removed."""

    def __init__(self, size_max: int) -> None:
        self._size_max = size_max
        self._by_statement: dict[object, list[Model]] = {}
        self._keys: OrderedDict[Model, object] = OrderedDict()
        self._scopes: set[object] = set()
        """The name resolution scopes of the models so far. Two are enough to show that there are several tenants.

        None represents all models that have a `qualifier`.
        """

    def has_other_tenants(self, scope: object) -> bool:
        """Whether a search could find a model from another scope. With a single tenant, the search is skipped."""
        return len(self._scopes) > (scope in self._scopes)

    def of(self, key: object) -> list[Model]:
        """Return the models of a statement, most recently used first."""
        return list(self._by_statement.get(key, ()))

    def put(self, key: object, model: Model) -> None:
        """Insert a model, or mark it as most recently used."""
        self.drop(model)
        if len(self._scopes) < 2:
            self._scopes.add(None if model.qualifier else model.prepared.dependencies.scope)
        self._keys[model] = key
        models = self._by_statement.setdefault(key, [])
        models.insert(0, model)
        if len(models) > MODELS_PER_STATEMENT_MAX:
            self.drop(models[-1])
        if len(self._keys) > self._size_max:
            self.drop(next(iter(self._keys)))

    def drop(self, model: Model) -> None:
        """Evict a model. Its copies remain cached."""
        key = self._keys.pop(model, None)
        if key is not None:
            self._by_statement[key].remove(model)
            if not self._by_statement[key]:
                del self._by_statement[key]
