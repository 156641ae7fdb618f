"""Filters and ranks the statements that the console shows. PURE."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Annotated, Final, Literal, NamedTuple

import msgspec

from shardforge.scheduler.yielding import yield_point
from shardforge.telemetry.statement_metrics import Identity, StatementMetrics, Work
from shardforge.telemetry.statement_tallies import WINDOW_MINUTES_MAX

STATEMENTS_SHOWN: Final = 20
FILTER_CHARACTERS_MAX: Final = 200
_ORDERS: Final[Mapping[str, Callable[[Work], float]]] = {
    "time": lambda work: work.seconds,
    "keys": lambda work: work.keys_per_row,
}


class Selection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The filter, time window and order that the user has selected."""

    words: Annotated[str, msgspec.Meta(max_length=FILTER_CHARACTERS_MAX)] = ""
    """Every word must occur in a statement's text, role or database. Matching is literal and case-insensitive."""
    minutes: Annotated[int, msgspec.Meta(ge=0, le=WINDOW_MINUTES_MAX)] = 0
    """The time window. 0 means all recorded time."""
    order: Literal["time", "keys"] = "time"


class Ranked(NamedTuple):
    """A statement with its work, and its share of the total time of all statements in the window."""

    statement: StatementMetrics
    work: Work
    share: float


def ranked(statements: Sequence[StatementMetrics], works: Mapping[Identity, Work], chosen: Selection) -> list[Ranked]:
    """Return the top statements that match the selection. `works` has the statements that ran in the window."""
    words, total, found = set(chosen.words.casefold().split()), 0.0, []
    for one in statements:
        yield_point()
        if (work := works.get(one.identity)) is not None:
            total += work.seconds
            if not words or _has_all(one, words):
                found.append((one, work))
    measure = _ORDERS[chosen.order]
    found.sort(key=lambda pair: (measure(pair[1]), pair[1].seconds), reverse=True)
    return [Ranked(one, work, work.seconds / (total or 1.0)) for one, work in found[:STATEMENTS_SHOWN]]


def _has_all(statement: StatementMetrics, words: set[str]) -> bool:
    text = f"{statement.text} {statement.identity.user} {statement.identity.database}".casefold()
    return all(word in text for word in words)
