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


class Probe(NamedTuple):
    """A statement. It runs after `setup`, in a transaction that is rolled back."""

    query: Filled
    ordered: bool = False
    setup: tuple[str, ...] = ()


class Case(NamedTuple):
    """One seed of a feed. `write` makes the statement of any parts, once the data are loaded."""

    data: Data
    parts: Parts
    write: Callable[[Parts], Probe]
    detail: str = ""
    """What tells it from the other cases of its kind."""


Feed = Callable[[int], Case]


def drawn(dice: Dice, choices: Iterable[Mapping[str, object]], plain: int = 20) -> Parts:
    """A name from each of the mappings. In `plain` percent of the draws, it is the plainest."""
    return tuple("" if dice.chance(plain) else dice.choice([name for name in names if name]) for names in choices)
