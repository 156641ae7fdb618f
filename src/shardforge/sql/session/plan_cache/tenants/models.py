"""The plans that other tenants may copy."""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass, field
from typing import Final

from shardforge.errors import DatabaseError
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.parse import parse
from shardforge.sql.plan.rebinding import NotRebindableError, Rebinder
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.plan_cache.templates import Form
from shardforge.sql.session.plan_cache.tenants.matching import Pattern
from shardforge.sql.session.plan_cache.tenants.mentions import mentions, qualifiers_in

MODELS_OF_A_STATEMENT: Final = 32
"""Tenants differ in their sizes, and during a migration in their definitions. Each kind needs a model."""


@dataclass(slots=True, eq=False)
class Model:
    """A plan, with the tenant that it was made for. It costs nothing more until a second tenant asks for it."""

    prepared: Prepared
    form: Form | None
    """If it is the plan of a template: a form with only this plan, which tells the literals that it suits."""
    text: str
    path: tuple[str, ...]
    qualifier: str
    """The tenant that its text names, if any."""
    pieces: tuple[str, ...]
    """Its text or template around that name."""
    policies: list[object]
    _patterns: dict[str, Pattern | None] = field(default_factory=dict)
    _rebinders: dict[str, Rebinder] = field(default_factory=dict)

    def pattern(self, schema: str, catalog: CatalogSnapshot) -> Pattern | None:
        """What a tenant needs in the place of this schema. None: no tenant can take that place."""
        if schema not in self._patterns:
            try:
                is_known = self._names_only_as_qualifier(schema)
                self._patterns[schema] = Pattern(self.prepared.dependencies, schema, catalog) if is_known else None
            except NotRebindableError, DatabaseError:
                self._patterns[schema] = None
        return self._patterns[schema]

    def _names_only_as_qualifier(self, schema: str) -> bool:
        """Whether the text names the schema exactly where another tenant's text has that tenant's name."""
        cuts = len(self.pieces) - 1 if schema and schema == self.qualifier else 0
        if cuts and any(mentions(piece, schema) for piece in self.pieces):
            return False
        return qualifiers_in([statement.node for statement in parse(self.text)], schema) == cuts

    def _holds_types(self, pattern: Pattern) -> bool:
        """Whether a type of the tenant may stand in a place beside the plan where copies do not replace it."""
        prepared = self.prepared
        if not pattern.numbers.isdisjoint({*prepared.declared_types, *(set(prepared.parameter_types) - pattern.enums)}):
            return True
        plans = [] if self.form is None else [plan for kept in self.form.plans.values() for _, plan in kept]
        return bool(pattern.enums) and (bool(prepared.cell_readers) or any(plan.derived for plan in plans))

    def rebinder(self, schema: str, pattern: Pattern) -> Rebinder | None:
        """What copies the plan. None: the plan cannot be copied, and `pattern` says so from now on."""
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
    """At most `size_max` models, by their statement without its tenant. The least recently used goes first."""

    def __init__(self, size_max: int) -> None:
        self._size_max = size_max
        self._by_statement: dict[object, list[Model]] = {}
        self._keys: OrderedDict[Model, object] = OrderedDict()
        self._scopes: set[object] = set()
        """Two of the scopes that have had a model. None stands for any whose model has a qualifier."""

    def has_other_tenants(self, scope: object) -> bool:
        """Whether a search can find anything for a scope. With one tenant it cannot, and is spared."""
        return len(self._scopes) > (scope in self._scopes)

    def of(self, key: object) -> list[Model]:
        """The models of a statement, the most recently used first."""
        return list(self._by_statement.get(key, ()))

    def put(self, key: object, model: Model) -> None:
        """Keep a model, or note that it was used."""
        self.drop(model)
        if len(self._scopes) < 2:
            self._scopes.add(None if model.qualifier else model.prepared.dependencies.scope)
        self._keys[model] = key
        models = self._by_statement.setdefault(key, [])
        models.insert(0, model)
        if len(models) > MODELS_OF_A_STATEMENT:
            self.drop(models[-1])
        if len(self._keys) > self._size_max:
            self.drop(next(iter(self._keys)))

    def drop(self, model: Model) -> None:
        """Forget a model. Its copies stay."""
        key = self._keys.pop(model, None)
        if key is not None:
            self._by_statement[key].remove(model)
            if not self._by_statement[key]:
                del self._by_statement[key]
