"""Progress of backups: how much is expected."""

from __future__ import annotations

from shardforge.backup.gauge import Gauge


def test_the_whole_is_known_long_before_the_end() -> None:
    told: list[tuple[int, int]] = []
    gauge = Gauge(lambda *done: told.append(done), 10)
    for number in range(1, 101):
        gauge.tell(50, number / 100)
    gauge.end()
    assert told[0] == (50, 50), "the first guess was too low"
    assert all(abs(total - 5000) <= 1 for _, total in told[2:])
    assert told[-1] == (5000, 5000)
