"""Caches plans by statement template, and converts a statement's literals into the parameters of such a plan.

A template is a statement's text with its literals removed, and `Lifted` holds the removed values. For example, `WHERE
id = 1` and `WHERE id = 2` have the same template, and can share one plan.

Some literals cannot become parameters, because the plan depends on their values. So each template maps to a
`TemplatePlans`, also called a *form*, which holds one `TemplatePlan` for each combination of those values. That plan
runs with the remaining literals as its parameters.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Final

from shardforge.errors import DatabaseError
from shardforge.sql.execute.expressions import Function
from shardforge.sql.parse import Statement, Value
from shardforge.sql.parse.list_lengths import Lifted
from shardforge.sql.session.plan_cache.dependencies import Dependencies
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.types.datetime.relative_literals import depends_on_now
from shardforge.sql.types.registry import input_function
from shardforge.sql.types.values import Array

LIMIT_MIN: Final = 2
"""A LIMIT below this is not parameterized, because the planner has special rules for single rows."""
_SIZE_FACTOR: Final = 4
"""A plan is reused for a LIMIT or list length within this factor of the one that it was built for."""
_VARIANTS_MAX: Final = 64
"""Maximum number of plans cached per template."""


@dataclass(frozen=True, slots=True)
class Conversion:
    """Converts a literal to the value of its parameter. A `type` of 0 means that it is already a number."""

    index: int
    type: int
    negative: bool

    def apply(self, value: Any, settings: Any) -> Any:
        """Return the parameter's value. Raises DatabaseError if the text is not valid for the type."""
        if self.type == 0:
            return -value
        text = f"-{value}" if self.negative else value
        return input_function(self.type, settings)(text)

    def apply_to_all(self, texts: Any, settings: Any) -> list[Any] | None:
        """Convert a list of unsigned literals, or return None if one depends on the time. Raises as `apply` does."""
        if any(depends_on_now(self.type, text) for text in texts):
            return None
        read = input_function(self.type, settings)
        return [read(text) for text in texts]


@dataclass(frozen=True, slots=True)
class TemplatePlan:
    """One statement of a template, planned with its literals as parameters."""

    prepared: Prepared
    conversions: tuple[Conversion, ...]
    derived: tuple[Function, ...] = ()
    """Additional parameters that are computed from those of the literals."""

    def with_values(self, text: str, types: tuple[int, ...], lifted: Lifted, settings: Any) -> Prepared | None:
        """Instantiate the plan for another statement. Returns None if its literals must be checked by the binder."""
        statement = Statement(self.prepared.node, text)
        if lifted.types is not None:
            return self._with_parameters(statement, types, lifted)
        if not self.conversions and not self.derived and not lifted.lists:
            return self.prepared.for_statement(statement, lifted.values)
        try:
            constants = self._constants(lifted, settings)
        except DatabaseError:
            return None
        return None if constants is None else self.prepared.for_statement(statement, tuple(constants))

    def _constants(self, lifted: Lifted, settings: Any) -> list[Any] | None:
        constants: list[Any] = list(lifted.values)
        lists: dict[int, Any] = dict(lifted.lists)
        for conversion in self.conversions:
            index = conversion.index
            if index in lists:
                lists[index] = conversion.apply_to_all(lists[index], settings)
                if lists[index] is None:
                    return None
            elif depends_on_now(conversion.type, constants[index]):
                return None
            else:
                constants[index] = conversion.apply(constants[index], settings)
        for position, members in lists.items():
            constants[position] = Array(list(members))
        if self.derived:
            given = _Given(constants)
            constants += [function((), given) for function in self.derived]
        return constants

    def _with_parameters(self, statement: Statement, declared: tuple[int, ...], lifted: Lifted) -> Prepared:
        prepared = self.prepared.for_statement(statement, None)
        types: dict[Any, int] = dict(zip(lifted.values, prepared.parameter_types, strict=True))
        for position, members in lifted.lists:
            types.update(dict.fromkeys(members, prepared.parameter_types[position]))
        prepared.parameter_types = tuple([types[index] for index in range(len(types))])
        prepared.declared_types, prepared.gathered = declared, lifted
        return prepared


@dataclass(slots=True)
class TemplatePlans:
    """The plans of one template, keyed by the values of the literals that cannot become parameters.

    `kept` holds the indexes of those literals. It is None if the template cannot have a shared plan at all.
    """

    kept: tuple[int, ...] | None
    dependencies: Dependencies
    """While these dependencies are valid, the set of unparameterized literals stays the same."""
    limits: tuple[int, ...] = ()
    """The indexes of the literals that are LIMIT counts."""
    plans: dict[tuple[Value, ...], list[tuple[list[int], TemplatePlan]]] = field(default_factory=dict)
    """Each plan is stored with the LIMIT counts and list lengths that it was built for."""

    def _key(self, values: tuple[Value, ...]) -> tuple[Value, ...]:
        if not self.kept and not self.limits:
            return ()
        key: list[Value] = [values[index] for index in self.kept or ()]
        key += [min(int(values[index]), LIMIT_MIN) for index in self.limits]
        return tuple(key)

    def _sizes(self, lifted: Lifted) -> list[int]:
        counts = [int(lifted.values[index]) for index in self.limits]
        return counts + [max(len(members), 2) for _, members in lifted.lists]

    def plan_for(self, lifted: Lifted) -> TemplatePlan | None:
        """Return the cached plan for these values, if any. It may be stale."""
        for sizes, plan in self.plans.get(self._key(lifted.values), []):
            if not sizes or _are_near(sizes, self._sizes(lifted)):
                return plan
        return None

    def add(self, lifted: Lifted, plan: TemplatePlan) -> None:
        """Cache the plan that was built for these values, replacing any that matched them."""
        self._put(self._key(lifted.values), self._sizes(lifted), plan)

    def with_only(self, lifted: Lifted, plan: TemplatePlan) -> TemplatePlans:
        """Return a copy of this form that contains only one plan."""
        form = TemplatePlans(self.kept, plan.prepared.dependencies, self.limits)
        form.add(lifted, plan)
        return form

    def add_copy(self, model: TemplatePlans, copy: Prepared, oids: dict[int, int]) -> TemplatePlan:
        """Cache a copy of another form's only plan. It serves the same values, with its types remapped by `oids`."""
        key = next(iter(model.plans))
        sizes, known = model.plans[key][0]
        conversions = [Conversion(one.index, oids.get(one.type, one.type), one.negative) for one in known.conversions]
        plan = TemplatePlan(copy, tuple(conversions), known.derived)
        self._put(key, sizes, plan)
        return plan

    def _put(self, key: tuple[Value, ...], sizes: list[int], plan: TemplatePlan) -> None:
        if sum(map(len, self.plans.values())) >= _VARIANTS_MAX:
            self.plans.clear()
        others = [known for known in self.plans.get(key, []) if not _are_near(known[0], sizes)]
        self.plans[key] = [(sizes, plan), *others]


def _are_near(sizes: list[int], others: list[int]) -> bool:
    return all(max(one, other) <= _SIZE_FACTOR * min(one, other) for one, other in zip(sizes, others, strict=True))


class _Given:
    """The minimal context in which `TemplatePlan.derived` is evaluated."""

    __slots__ = ("params",)

    def __init__(self, params: list[Any]) -> None:
        self.params = params
