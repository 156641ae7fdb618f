"""Where a shard that has grown too large is cut."""

from __future__ import annotations

import random

import pytest

from shardforge.cluster.splitpoint import Survey, boundary, choose, halving


@pytest.mark.parametrize(
    ("below", "above", "cut"),
    [(b"h1abc", b"h1abd", b"h1abd"), (b"h1zzz", b"h2a", b"h2"), (b"g\x00\x01x", b"g\x00\x02a", b"g\x00\x02")],
)
def test_a_boundary_is_the_shortest_prefix_that_tells_neighbours_apart(below: bytes, above: bytes, cut: bytes) -> None:
    assert boundary(below, above) == cut
    assert below < cut <= above


def _surveyed(keys: list[tuple[bytes, int]], expected: int = 1) -> Survey:
    survey = Survey(expected)
    for key, size in sorted(keys):
        survey.add(key, size)
    return survey


def _shares(keys: list[tuple[bytes, int]], at: bytes) -> float:
    total = sum(size for _, size in keys)
    return sum(size for key, size in keys if key < at) / total


def test_the_halves_weigh_about_the_same_whatever_the_keys_are() -> None:
    for seed in range(50):
        rolled = random.Random(seed)
        keys = [(b"h%05d" % n, rolled.randint(1, 200)) for n in range(rolled.randint(400, 2000))]
        survey = _surveyed(keys, sum(size for _, size in keys))
        at = choose(survey.candidates, survey.total, b"", b"s")
        assert at is not None
        assert 0.48 < _shares(keys, at) < 0.52


def test_rows_of_one_shard_key_stay_together() -> None:
    keys = [(b"g" + hashed.to_bytes(2) + b"%d" % row, 100) for hashed in range(9) for row in range(50)]
    survey = _surveyed(keys, 45_000)
    at = choose(survey.candidates, survey.total, b"g", b"h")
    assert at is not None
    assert len(at) == 3
    assert 0.4 < _shares(keys, at) < 0.6


def test_one_shard_key_that_outgrows_a_shard_is_cut() -> None:
    keys = [(b"g\x00\x01" + b"%05d" % row, 100) for row in range(900)] + [(b"g\x00\x02", 10)]
    survey = _surveyed(keys, 90_000)
    at = choose(survey.candidates, survey.total, b"g", b"h")
    assert at is not None
    assert 0.45 < _shares(keys, at) < 0.55


def test_versions_of_one_key_are_never_cut_apart() -> None:
    survey = Survey(1)
    for _ in range(100):
        survey.add(b"h1", 100)
    assert choose(survey.candidates, survey.total, b"", b"s") is None


def test_a_boundary_at_the_edge_of_the_span_is_none() -> None:
    survey = _surveyed([(b"a", 1), (b"h2", 1)])
    assert choose(survey.candidates, survey.total, b"", b"h") is None


# ---- by requests -----------------------------------------------------------------------------------


def test_requests_halve_between_shard_keys() -> None:
    rolled = random.Random(1)
    sample = [b"g" + rolled.randbytes(2) + b"key" for _ in range(256)]
    at = halving(sample, b"g", b"h")
    assert at is not None
    assert len(at) <= 3
    below = sum(key < at for key in sample)
    assert 100 <= below <= 156


def test_requests_for_a_part_of_the_keys_are_cut_there() -> None:
    sample = [b"h%05d" % (n % 40) for n in range(200)]
    at = halving(sample, b"h", b"i")
    assert at is not None
    assert sum(key < at for key in sample) == 100


def test_what_is_asked_of_one_shard_key_is_not_torn_apart() -> None:
    hot = [b"g\x10\x20" + bytes([n]) for n in range(200)]
    assert halving([*hot, b"g\x11\x00z", b"g\x01\x00a"] * 4, b"g", b"h") is None
    assert halving([b"h7"] * 200, b"h", b"i") is None, "one key"
    assert halving([], b"h", b"i") is None
    aside = [b"g\x50\x00" + bytes([n]) for n in range(190)]
    balanced = halving((hot + aside) * 4, b"g", b"h")
    assert balanced == b"g\x50"
    assert halving((hot + aside) * 4, b"g\x50", b"h") is None, "the boundary is not inside"


def test_keys_that_only_grow_are_not_cut() -> None:
    assert halving([b"r%05d" % n for n in range(500)], b"r", b"s") is None


# ---- range-sharded tables ------------------------------------------------------------------------


def key(table: int, number: int, index: int = 1) -> bytes:
    return b"r" + table.to_bytes(4) + index.to_bytes(4) + number.to_bytes(8)


def requests(shares: dict[int, int], appended: tuple[int, ...] = ()) -> list[bytes]:
    """A sample of the tables by their shares. Each has rows, and an index in random order."""
    rolled, sample = random.Random(1), []
    for serial, table in enumerate(rolled.choices(list(shares), list(shares.values()), k=256)):
        sample.append(key(table, serial if table in appended else rolled.randrange(10_000)))
        sample.append(key(table, rolled.randrange(10_000), index=2))
    return sample


def start_of(table: int) -> bytes:
    return key(table, 0)[:5]


def test_a_cut_between_tables_is_preferred_to_an_even_one_inside_a_table() -> None:
    assert halving(requests({1: 35, 2: 45, 3: 20}), b"", b"s") == start_of(2)
    assert halving(requests({1: 10, 2: 25, 3: 20, 4: 45}), b"", b"s") == start_of(4)


def test_a_table_that_gets_most_requests_is_cut() -> None:
    sample = requests({1: 10, 2: 80, 3: 10})
    at = halving(sample, b"", b"s")
    assert at is not None
    assert start_of(2) < at < start_of(3)
    assert 0.45 < sum(one < at for one in sample) / len(sample) < 0.55


def test_a_table_that_is_appended_to_stays_whole_and_others_are_taken_away_from_it() -> None:
    assert halving(requests({2: 1}, appended=(2,)), b"", b"s") is None, "neither its rows nor its index"
    assert halving(requests({1: 5, 2: 90, 3: 5}, appended=(2,)), b"", b"s") is None
    assert halving(requests({1: 10, 2: 70, 3: 20}, appended=(2,)), b"", b"s") == start_of(3)
    assert halving(requests({1: 1, 2: 1}, appended=(1, 2)), b"", b"s") == start_of(2)


def test_rows_that_are_appended_at_many_places_are_cut() -> None:
    sample = [key(2, serial % 20 << 32 | serial) for serial in range(500)]
    assert halving(sample, b"", b"s") == key(2, 10 << 32)[:13]


def test_a_table_that_is_busy_in_its_index_is_cut_there() -> None:
    rolled = random.Random(1)
    sample = [key(2, rolled.randrange(10_000), index=2) if n % 20 else key(2, n) for n in range(500)]
    at = halving(sample, b"", b"s")
    assert at is not None
    assert at.startswith(key(2, 0, index=2)[:9])
