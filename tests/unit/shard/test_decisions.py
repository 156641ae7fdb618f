"""A commit is said to be absent only where an entry that has it would have been seen."""

from shardforge.shard import decisions
from shardforge.shard.decisions import Decisions

SECOND = 1_000_000_000


class Clock:
    now = 100 * SECOND

    def monotonic_ns(self) -> int:
        return self.now


def remembering() -> tuple[Clock, Decisions]:
    clock = Clock()
    return clock, Decisions(clock)  # type: ignore[arg-type]


def test_what_was_applied_is_known_whenever_it_was_asked_for() -> None:
    clock, found = remembering()
    found.note([7, 8])
    assert found.known(7)
    assert not found.known(9)
    found.interrupt()
    clock.now += 1000 * SECOND
    assert found.known(8)


def test_absence_is_told_of_what_was_asked_for_since_nothing_was_missed() -> None:
    clock, found = remembering()
    assert found.complete_ns() == 0
    clock.now += 10 * SECOND
    assert found.complete_ns() == 10 * SECOND
    found.interrupt()
    assert found.complete_ns() == 0


def test_what_is_forgotten_is_not_absent(monkeypatch) -> None:
    monkeypatch.setattr(decisions, "KEPT", 2)
    clock, found = remembering()
    clock.now += 50 * SECOND
    found.note([1, 2])
    clock.now += 10 * SECOND
    assert found.complete_ns() == 60 * SECOND
    found.note([3])
    assert [found.known(number) for number in (1, 2, 3)] == [False, False, True]
    assert found.complete_ns() == 10 * SECOND
