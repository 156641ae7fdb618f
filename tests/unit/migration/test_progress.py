"""What a move says of its subscription, and when it gives up."""

from __future__ import annotations

import pytest

from shardforge.errors import QueryError
from shardforge.migration.findings import Finding, lines
from shardforge.migration.progress import History, State
from shardforge.migration.source_changes import Snapshot

POLICY = 'the publisher says: query would be affected by row-level security policy for table "t".'


def state(error=None, *, working=False, lag=None, ready=0):
    return State(enabled=True, working=working, error=error, lag=lag, ready=ready, tables=2)


def test_an_error_that_comes_again_without_progress_ends_the_wait():
    history = History(120)
    assert history.line(state(POLICY), 0) == f"Waiting: {POLICY}"
    assert history.line(state(POLICY, working=True), 500).startswith("Copying")
    assert history.line(state(POLICY, ready=1), 501).startswith("Waiting")
    with pytest.raises(QueryError) as ended:
        history.line(state(POLICY, ready=1), 520)
    assert ended.value.detail == POLICY
    assert "--check" in ended.value.hint


def test_a_source_may_be_away_for_longer_and_more_than_once():
    history, away = History(120), state("could not connect to the publisher")
    for now, seen in ((0, away), (100, away), (110, state(working=True)), (200, away), (300, away)):
        history.line(seen, now)
    with pytest.raises(QueryError, match="fails repeatedly"):
        history.line(away, 320)


def test_a_growing_lag_is_told():
    history = History(120)
    said = [history.line(state(working=True, lag=lag, ready=2), 6 * at) for at, lag in enumerate((1, 4, 8, 5, 2))]
    assert [line.startswith("Losing ground") for line in said] == [False, False, True, False, False]


def test_notes_of_one_cause_share_a_line():
    notes = [Finding(name, "why", f"MEND {name}", blocks=False) for name in "abcdefg"]
    assert list(lines([*notes, Finding("x", "no")])) == [
        "Does not work: x: no.",
        "Note: a, b, c, d, e and 2 more: why.",
        "  On the source:",
        *[f"    MEND {name};" for name in "abcdefg"],
    ]


def test_a_snapshot_knows_its_transactions_when_their_numbers_wrap_around():
    snapshot = Snapshot.of(f"{2**32 - 2}:{2**32 + 5}:{2**32 - 2},{2**32 + 3}")
    assert [one for one in (2**32 - 3, 2**32 - 2, 3, 4, 5, 6) if snapshot.sees(one)] == [2**32 - 3, 4]
