"""What the feeds of Django and SQLAlchemy share: the statement that a library is about to send becomes a probe."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple

import psycopg
from psycopg.adapt import PyFormat, Transformer

from tests.combinations.schemas import Dice
from tests.plans.cliffs.cases import Case, Parts, Probe, drawn, with_a_null
from tests.plans.cliffs.shop import KEYS, SHOP
from tests.plans.slots import UNKNOWN, Filled

_PLACEHOLDER = re.compile(r"%%|%s|%\((\w+)\)s")


class CaughtError(Exception):
    """A library was about to send this statement, in psycopg's notation."""

    def __init__(self, text: str, values: Sequence[Any] | Mapping[str, Any], link: psycopg.Connection[Any]) -> None:
        super().__init__(text)
        self._text, self._values, self._link = text, values, link

    def filled(self, *, bound: bool) -> Filled:
        """The statement as psycopg sends it: with parameters, or with constants in their places."""
        if not bound:
            return Filled(psycopg.ClientCursor(self._link).mogrify(self._text, self._values))
        given: dict[Any, Any] = dict(self._values if isinstance(self._values, Mapping) else enumerate(self._values))
        used: list[str | int] = []

        def numbered(found: re.Match[str]) -> str:
            if found[0] == "%%":
                return "%"
            if (key := found[1] or len(used)) not in used:
                used.append(key)
            return f"${used.index(key) + 1}"

        text = _PLACEHOLDER.sub(numbered, self._text)
        dumped = [self._dumped(given[key]) for key in used]
        return Filled(text, tuple(type_ for type_, _ in dumped), tuple(value for _, value in dumped))

    def _dumped(self, value: Any) -> tuple[str, str | None]:
        dumper = Transformer(self._link).get_dumper(value, PyFormat.TEXT)
        known, data = psycopg.postgres.types.get(dumper.oid), None if value is None else dumper.dump(value)
        type_ = UNKNOWN if known is None else known.name + "[]" * (dumper.oid == known.array_oid)
        return type_, None if data is None else bytes(data).decode()


class Builder(NamedTuple):
    """A feed. It filters the shop's products by a condition and a further one, and does something with those."""

    filters: Mapping[str, Callable[[int], Any]]
    """Each makes a condition from a number of `KEYS`."""
    additions: Mapping[str, Callable[[Any, int], Any]]
    """Each makes the query of a condition."""
    queries: Mapping[str, Callable[[Any, int], object]]
    changes: Mapping[str, Callable[[Any, int], object]]
    """These and the `queries` have the library run a statement, which raises CaughtError."""
    broad: Collection[str]
    """The filters that most products pass. No change has them, because writing is slow."""

    def __call__(self, seed: int) -> Case:
        dice = Dice(f"builder {seed}")
        (condition,), (addition,) = drawn(dice, [self.filters], 5), drawn(dice, [self.additions], 55)
        if dice.chance(20):
            condition = dice.choice(sorted(self.broad))
        changes = condition not in self.broad and dice.chance(20)
        (ending,) = drawn(dice, [self.changes], 0) if changes else drawn(dice, [self.queries], 10)
        return Case(SHOP, (condition, addition, ending), partial(self._probe, seed))

    def _probe(self, seed: int, parts: Parts) -> Probe:
        dice = Dice(f"values {seed}")
        bound = dice.chance(50)
        first, second = (self._sent(parts, number).filled(bound=bound) for number in dice.sample(KEYS, 2))
        # A change whose condition is optional would write every row.
        nulls = () if parts[2] in self.changes else with_a_null(dice, second)
        return Probe(first, ordered=_is_ordered(first.text), again=(second, *nulls))

    def _sent(self, parts: Parts, number: int) -> CaughtError:
        condition, addition, ending = parts
        try:
            query = self.additions[addition](self.filters[condition](number), number)
            {**self.queries, **self.changes}[ending](query, number)
        except CaughtError as caught:
            return caught
        raise AssertionError(f"{parts} has sent nothing")


def _is_ordered(text: str) -> bool:
    """Whether it has an ORDER BY outside all parentheses. The feeds write only total orders there."""
    count = 1
    while count:
        text, count = re.subn(r"\([^()]*\)", "", text)
    return "ORDER BY" in text
