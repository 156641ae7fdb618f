"""Plans of statement templates, and how a statement's own literals become their parameters.

template -> Form -> (values of the literals that stay in the text) -> TemplatePlan, run with the other values
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Final

from shardforge.errors import DatabaseError
from shardforge.sql.bind.expressions.casts import depends_on_now
from shardforge.sql.execute.expressions import Function
from shardforge.sql.parse import Statement, Value
from shardforge.sql.session.plan_cache.dependencies import Dependencies
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.types.registry import input_function

LIMIT_MIN: Final = 2
"""A smaller LIMIT stays in the plan, because the planner has rules for single rows."""
_VARIANTS_MAX: Final = 64
"""Plans kept of one template."""


@dataclass(frozen=True, slots=True)
class Conversion:
    """How a literal's value becomes its parameter's: `type` 0: it is a number already."""

    index: int
    type: int
    negative: bool

    def apply(self, value: Any, settings: Any) -> Any:
        """The parameter's value. Raises DatabaseError when the text is none of the type."""
        if self.type == 0:
            return -value
        text = f"-{value}" if self.negative else value
        return input_function(self.type, settings)(text)


@dataclass(frozen=True, slots=True)
class TemplatePlan:
    """A statement of a template, planned with parameters."""

    prepared: Prepared
    conversions: tuple[Conversion, ...]
    derived: tuple[Function, ...] = ()
    """Further parameters, made from those of the literals."""

    def with_values(self, text: str, values: tuple[Value, ...], settings: Any) -> Prepared | None:
        """The statement of the same template with these literals; None when they have to be bound to be judged."""
        constants: tuple[Any, ...] = values
        if self.conversions or self.derived:
            made: list[Any] = list(values)
            try:
                for conversion in self.conversions:
                    value = made[conversion.index]
                    if depends_on_now(conversion.type, value):
                        return None
                    made[conversion.index] = conversion.apply(value, settings)
                if self.derived:
                    given = _Given(made)
                    made += [function((), given) for function in self.derived]
            except DatabaseError:
                return None
            constants = tuple(made)
        return self.prepared.for_statement(Statement(self.prepared.node, text), constants)


@dataclass(slots=True)
class Form:
    """The plans of a template: the literals that stay in the text (None: all), and plans by their values."""

    kept: tuple[int, ...] | None
    dependencies: Dependencies
    """While these hold, the same literals have to stay."""
    limits: tuple[int, ...] = ()
    """The literals that are counts of LIMIT. A plan suits counts of about one size."""
    plans: dict[tuple[Value, ...], TemplatePlan] = field(default_factory=dict)

    def _key(self, values: tuple[Value, ...]) -> tuple[Value, ...]:
        if not self.kept and not self.limits:
            return ()
        key: list[Value] = [values[index] for index in self.kept or ()]
        for index in self.limits:
            count = int(values[index])
            key.append(count if count < LIMIT_MIN else LIMIT_MIN + count.bit_length() // 2)
        return tuple(key)

    def plan_for(self, values: tuple[Value, ...]) -> TemplatePlan | None:
        """The plan that these values need. It may be outdated."""
        return self.plans.get(self._key(values))

    def add(self, values: tuple[Value, ...], plan: TemplatePlan) -> None:
        """Keep the plan that was made for these values."""
        if len(self.plans) >= _VARIANTS_MAX:
            self.plans.clear()
        self.plans[self._key(values)] = plan


class _Given:
    """The context in which conversions of parameters are evaluated."""

    __slots__ = ("params",)

    def __init__(self, params: list[Any]) -> None:
        self.params = params
