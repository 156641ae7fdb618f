"""Reading past damaged blocks: every row but those of the damaged ones, and the rows beside each gap."""

from __future__ import annotations

import random
from collections.abc import Iterator

import pytest

from shardforge.storage.damage import DamageError
from shardforge.storage.past_damage import Gap, Row, read_past

BLOCK = 50
START, END = b"r\x00\x01", b"r\x00\x02"


def key(number: int) -> bytes:
    return START + (number * 7).to_bytes(4)


class Table:
    """Rows in blocks, some of which cannot be read."""

    def __init__(self, count: int, damaged: set[int]) -> None:
        self.rows: list[Row] = [(key(number), b"%d" % number) for number in range(count)]
        self.damaged = damaged

    def read(self, start: bytes) -> Iterator[Row]:
        for number, row in enumerate(self.rows):
            if row[0] >= start:
                if number // BLOCK in self.damaged:
                    raise DamageError("checksum")
                yield row


def read_all(table: Table) -> tuple[list[Row], list[Gap]]:
    found: list[Row] = []
    gaps = []
    at = START
    while at < END:
        rows, gap, at = read_past(table.read, at, END, 70)
        found += rows
        if gap is not None:
            gaps.append(gap)
    return found, gaps


@pytest.mark.parametrize("damaged", [set(), {0}, {3}, {9}, {0, 9}, {2, 3}, {1, 5, 8}, set(range(10))])
def test_only_damaged_blocks_are_missing_and_the_rows_beside_them_are_told(damaged: set[int]) -> None:
    table = Table(10 * BLOCK, damaged)
    found, gaps = read_all(table)
    assert found == [row for number, row in enumerate(table.rows) if number // BLOCK not in damaged]
    for gap in gaps:
        before = -1 if gap.before is None else table.rows.index(gap.before)
        after = len(table.rows) if gap.after is None else table.rows.index(gap.after)
        assert {number // BLOCK for number in range(before + 1, after)} <= damaged
    assert len(gaps) == len({block for block in damaged if block - 1 not in damaged})


def test_rows_are_never_read_twice_whatever_is_damaged() -> None:
    randomness = random.Random(7)
    for _ in range(50):
        damaged = {block for block in range(10) if randomness.random() < 0.4}
        table = Table(10 * BLOCK, damaged)
        found, _ = read_all(table)
        assert found == sorted(set(found))
        assert set(found) <= {row for number, row in enumerate(table.rows) if number // BLOCK not in damaged}
