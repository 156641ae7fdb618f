"""A replica accepts the marks of its own past, and none of a history with commits that it lacks."""

from __future__ import annotations

import pytest

from shardforge.shard.state import terms
from shardforge.shard.state.command import Applied
from shardforge.storage.memory import MemoryEngine

HISTORY = [(2, 0), (2, 10), (2, 11), (3, 0), (3, 20), (3, 21), (4, 0)]
"""The term of each entry, and the timestamp of its version."""


def applied(entries: list[tuple[int, int]], engine: MemoryEngine | None = None) -> tuple[MemoryEngine, Applied]:
    engine, state = engine or MemoryEngine(), Applied(1, 1)
    for term, stamp in entries:
        engine.write(terms.note(engine, 1, state, term, stamp))
        state = Applied(state.index + 1, term)
    return engine, state


def accepted(engine: MemoryEngine, state: Applied) -> list[int]:
    marks = [terms.mark_of(*applied(HISTORY[: at + 1])) for at in range(len(HISTORY))]
    return [at for at, mark in enumerate(marks) if terms.has_passed(engine, state, mark)]


@pytest.mark.parametrize(
    ("entries", "shared"),
    [
        pytest.param([*HISTORY, (4, 30), (7, 0)], 7, id="the same history"),
        pytest.param(HISTORY[:5], 5, id="an earlier state"),
        pytest.param([*HISTORY[:2], *[(3, 0)] * 4, (4, 0)], 2, id="a term that has lost its end"),
        pytest.param([*HISTORY[:4], (3, 50), (3, 51), (4, 0)], 4, id="other commits at the same terms and indexes"),
        pytest.param([(term, stamp * 9) for term, stamp in HISTORY], 1, id="another cluster"),
    ],
)
def test_marks_hold_as_far_as_two_histories_agree(entries: list[tuple[int, int]], shared: int) -> None:
    assert accepted(*applied(entries)) == list(range(shared))


def test_a_salvaged_log_does_not_bring_its_marks_back() -> None:
    engine = MemoryEngine()
    engine.write([terms.give_up(5)])
    _, state = applied([*HISTORY, (6, 0)], engine)
    assert accepted(engine, state) == []
    assert terms.has_passed(engine, state, terms.mark_of(engine, state))


def test_a_term_that_an_earlier_release_has_ended_proves_nothing() -> None:
    engine, _ = applied(HISTORY[:5])
    assert terms.mark_of(engine, Applied(20, 4)) is None
    engine.write(terms.note(engine, 1, Applied(20, 4), 5, 0))
    assert accepted(engine, Applied(21, 5)) == [0, 1, 2]
