"""What the feeds of the search give to its judge."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple

from tests.combinations.schemas import Dice
from tests.plans.slots import Filled

Parts = tuple[str, ...]
"""The names of the choices that make a query, such as its filter and its ending. "" is the plainest of each."""


class Data(NamedTuple):
    """The statements that make the same tables in two sizes. The large ones have four times the rows.

    A condition that finds a few rows finds the same ones in both, so the work of a good plan does not grow.
    """

    small: tuple[str, ...]
    large: tuple[str, ...]
    indexed: tuple[str, ...] = ()
    """The tables that get indexes at random. One that is named more often gets more."""


class Probe(NamedTuple):
    """A statement. It runs after `setup`, in a transaction that is rolled back."""

    query: Filled
    ordered: bool = False
    setup: tuple[str, ...] = ()
    again: tuple[Filled, ...] = ()
    """The same statement with other values. These follow it in its session, so they may get the plan made for it."""
    is_determined: bool = True
    """Whether only one result is right. If not, only the numbers of rows are compared."""

    @property
    def runs(self) -> tuple[Filled, ...]:
        return self.query, *self.again

    def first(self, runs: int) -> Probe:
        """The probe with only this many of its runs."""
        return self._replace(again=self.again[: runs - 1])

    def after(self, *statements: str) -> Probe:
        """The probe with a longer setup."""
        return self._replace(setup=(*self.setup, *statements))


class Case(NamedTuple):
    """One seed of a feed. `write` makes the statement of any parts, once the data are loaded."""

    data: Data
    parts: Parts
    write: Callable[[Parts], Probe]
    detail: str = ""
    """What tells it from the other cases of its kind."""
    is_geometric: bool = False
    """Geometric types have no index, so their cliffs are reported but not counted."""


Feed = Callable[[int], Case]


def drawn(dice: Dice, choices: Iterable[Mapping[str, object]], plain: int = 20) -> Parts:
    """A name from each of the mappings. In `plain` percent of the draws, it is the plainest."""
    return tuple("" if dice.chance(plain) else dice.choice([name for name in names if name]) for names in choices)


def with_a_null(dice: Dice, query: Filled) -> tuple[Filled, ...]:
    """For a third of the statements that have parameters, another run in which one of them is NULL."""
    if not query.values or not dice.chance(33):
        return ()
    place = dice.randrange(len(query.values))
    return (query._replace(values=(*query.values[:place], None, *query.values[place + 1 :])),)
