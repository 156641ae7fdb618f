"""The gain that a cut is predicted to have, and the cut that gains most."""

from __future__ import annotations

from collections.abc import Callable
from random import Random

import pytest

from shardforge.cluster.forecast import Forecast, cut_for_size, forecast
from shardforge.cluster.splitpoint import Survey
from shardforge.shard.leader.work_sample import SampledRequest, WorkSample


def key(table: int, number: int, index: int = 1) -> bytes:
    return b"r" + table.to_bytes(4) + index.to_bytes(4) + number.to_bytes(8)


def start_of(table: int) -> bytes:
    return key(table, 0)[:5]


def sample_of(rows: Callable[[Random, int], list[bytes]], *, writes: bool = True) -> list[SampledRequest]:
    """Of 2,000 transactions. Each locks its rows, and writes them with an entry of an index for each row of a table."""
    random, sample = Random(1), WorkSample()
    for serial in range(2000):
        keys = rows(random, serial)
        sample.add_requests(keys)
        entries = [one[:8] + b"\2" + random.randbytes(4) for one in keys if one.startswith(b"r")]
        if writes:
            sample.add_commit([*keys, *entries], keys)
    return sample.pieces()


def best(sample: list[SampledRequest], start: bytes = b"", *, gathers_most: bool = True) -> Forecast:
    return forecast(sample, start, b"s", gathers_most=gathers_most)


def pays(sample: list[SampledRequest]) -> bool:
    return best(sample).pays(is_ordered=False)


def comment(first_table: int, random: Random, serial: int) -> list[bytes]:
    """An article is changed, and a comment is appended."""
    return [key(first_table, random.randrange(1000)), key(first_table + 1, serial)]


def test_a_cut_through_every_transaction_does_not_pay() -> None:
    assert best(sample_of(lambda random, serial: comment(1, random, serial))).gain < 1.2


def test_two_applications_are_parted_between_their_tables() -> None:
    found = best(sample_of(lambda random, serial: comment(random.choice((1, 3)), random, serial)))
    assert (found.at, found.pays(is_ordered=False)) == (start_of(3), True)
    assert 1.7 < found.gain <= 2


@pytest.mark.parametrize(("crossing", "expected"), [(0.05, True), (0.6, False)])
def test_the_gain_falls_with_the_share_of_the_commits_that_cross(crossing: float, expected: bool) -> None:
    def rows(random: Random, serial: int) -> list[bytes]:
        return [key(table, serial) for table in ((1, 2) if random.random() < crossing else (random.choice((1, 2)),))]

    assert pays(sample_of(rows)) == expected


def test_a_small_part_is_not_worth_a_shard() -> None:
    assert not pays(sample_of(lambda random, serial: comment(1 if random.random() < 0.8 else 3, random, serial)))


def test_a_row_that_is_only_locked_makes_its_commit_cross() -> None:
    def gain(locks_parent: bool) -> float:
        sample = WorkSample()
        for serial in range(500):
            sample.add_commit([key(2 + serial % 2, serial)], [key(1, 7)] if locks_parent else [])
        return best(sample.pieces()).gain

    assert gain(True) < 1.5 < gain(False)


def test_rows_are_not_parted_from_the_entries_of_their_indexes() -> None:
    assert not pays(sample_of(lambda random, _: [key(1, random.randrange(10_000))]))


def test_a_table_that_is_only_read_is_cut_where_its_requests_halve() -> None:
    found = best(sample_of(lambda random, _: [key(1, random.randrange(10_000))], writes=False), gathers_most=False)
    assert found.pays(is_ordered=False)
    assert key(1, 4000) < found.at < key(1, 6000)


def test_keys_that_only_grow_are_not_cut_but_those_that_grow_at_many_places_are() -> None:
    assert not pays(sample_of(lambda _, serial: [key(1, serial)], writes=False))
    assert pays(sample_of(lambda _, serial: [key(1, serial % 20 << 32 | serial)], writes=False))


def test_tenants_are_parted_but_none_is_torn_apart() -> None:
    def tenants(count: int) -> list[SampledRequest]:
        return sample_of(lambda random, _: [b"g%c\0%c" % (random.randrange(count), random.randrange(256))])

    assert (len(best(tenants(100)).at), pays(tenants(100))) == (2, True)
    assert best(tenants(1)) == best(tenants(100), b"h") == Forecast()


def test_no_cut_continues_a_key() -> None:
    assert best(sample_of(lambda random, _: [b"h7" + random.choice((b"", b"\0"))])) == Forecast()


def test_a_sample_of_few_keys_predicts_nothing() -> None:
    assert best(sample_of(lambda random, _: [key(1, random.randrange(100))], writes=False)[:20]) == Forecast()


def test_a_leader_that_can_gather_more_commits_is_split_only_on_order() -> None:
    found = best(sample_of(lambda random, serial: comment(random.choice((1, 3)), random, serial)), gathers_most=False)
    assert (found.pays(is_ordered=False), found.pays(is_ordered=True)) == (False, True)


def test_a_split_for_size_takes_the_cut_near_the_middle_that_parts_no_transaction() -> None:
    survey = Survey(4000)
    for table, rows in {1: 1000, 2: 600, 3: 1400, 4: 1000}.items():
        for number in range(rows):
            survey.add(key(table, number), 1)

    def cut(sample: list[SampledRequest]) -> bytes | None:
        return cut_for_size(sample, survey.candidates, survey.total, b"", b"s")

    assert key(3, 390) < cut([]) < key(3, 410)
    assert cut(sample_of(lambda random, serial: comment(random.choice((1, 3)), random, serial))) == start_of(3)
