"""Sizes of spans: exact for few versions, near the truth for many, however unevenly keys lie."""

from __future__ import annotations

import random
from itertools import pairwise

import pytest

from shardforge.storage import mvcc
from shardforge.storage.estimation import COUNTED_MAX, Owns, amount_of, split_keys_of_span
from shardforge.storage.memory import MemoryEngine

ROWS = 30_000


def stored(numbers: list[int], versions: int = 1, width: int = 4) -> tuple[MemoryEngine, int]:
    """An engine with a row for each number, among other tables, and the bytes of these rows."""
    draw = random.Random(7)
    pairs = {b"v" + table + b"key" + bytes(8): b"other" * 9 for table in (b"r1", b"r3")}
    size = 0
    for number in numbers:
        for version in range(1, versions + 1):
            key, value = mvcc.put_version(b"r2" + number.to_bytes(width, "big"), version, b"x" * draw.randrange(80))
            assert value is not None
            pairs[key] = value
            size += len(key) + len(value)
    return MemoryEngine(pairs), size


def bytes_of_span(engine: MemoryEngine, start: bytes, end: bytes, owns: Owns = None) -> int:
    return amount_of([(engine, start, end, owns)]).bytes


def test_few_versions_are_counted() -> None:
    engine, size = stored(list(range(COUNTED_MAX)))
    assert bytes_of_span(engine, b"r2", b"r3") == size
    assert bytes_of_span(engine, b"r4", b"r5") == 0


MANY = pytest.mark.parametrize(
    ("numbers", "versions"),
    [
        (range(1, ROWS), 1),
        ([*range(50), *range(10**9, 10**9 + ROWS)], 1),
        ([number * number for number in range(ROWS)], 1),
        (random.Random(3).sample(range(2**32), ROWS), 1),
        (range(ROWS // 5), 5),
    ],
    ids=["one after the other", "with a gap", "ever rarer", "anywhere", "with old versions"],
)


@MANY
def test_many_are_estimated(numbers: list[int], versions: int) -> None:
    engine, size = stored(list(numbers), versions)
    assert bytes_of_span(engine, b"r2", b"r3") == pytest.approx(size, rel=0.2)


@MANY
def test_a_span_is_cut_into_equal_parts(numbers: list[int], versions: int) -> None:
    engine, _ = stored(list(numbers), versions)
    cuts = split_keys_of_span(engine, b"r2", b"r3", 3)
    edges = [b"r2", *cuts, b"r3"]
    sizes = [sum(1 for _ in engine.scan(b"v" + a, b"v" + b)) for a, b in pairwise(edges)]
    assert len(sizes) == 3
    assert all(size == pytest.approx(sum(sizes) / 3, rel=0.2) for size in sizes)
    assert set(cuts) <= {key[1:-8] for key, _ in engine.scan(b"vr2", b"vr3")}


@pytest.mark.parametrize("heaps", [3, 20, 200, 3000])
def test_keys_of_two_columns_are_estimated(heaps: int) -> None:
    """For each value of the first column those of the second lie side by side, and nothing is between."""
    numbers = [heap << 72 | number for heap in range(heaps) for number in range(ROWS // heaps)]
    engine, size = stored(numbers, width=17)
    assert size / 1.5 < bytes_of_span(engine, b"r2", b"r3") < size * 1.5


@pytest.mark.parametrize("form", [b"user%d", b"%x@example.org"])
def test_texts_are_estimated(form: bytes) -> None:
    """They use few values of each byte."""
    engine = MemoryEngine(dict(mvcc.put_version(b"r2" + form % number + b"\0", 1, b"x") for number in range(ROWS)))
    assert amount_of([(engine, b"r2", b"r3", None)]).rows == pytest.approx(ROWS, rel=0.3)


@pytest.mark.parametrize(("rows", "changed", "versions"), [(1000, 1, 50), (ROWS, 1, 5000), (1000, 1000, 30)])
def test_rows_with_many_versions_count_once(rows: int, changed: int, versions: int) -> None:
    engine, _ = stored(list(range(rows)))
    keys = [b"r2" + number.to_bytes(4) for number in range(changed)]
    engine.write([mvcc.put_version(key, version, b"x") for key in keys for version in range(2, versions + 2)])
    found = amount_of([(engine, b"r2", b"r3", None)])
    assert (found.rows, found.versions) == pytest.approx((rows, rows + changed * versions), rel=0.2)


def test_what_belongs_to_others_does_not_count() -> None:
    engine, size = stored(random.Random(5).sample(range(2**32), ROWS))
    half = bytes_of_span(engine, b"r2", b"r3", lambda key: key[5] % 2 == 0)
    assert half == pytest.approx(size / 2, rel=0.2)
