"""A long sequence behaves as the tuple of its items does, and nothing goes over it in one turn."""

from __future__ import annotations

import pickle

import pytest
from hypothesis import given
from hypothesis import strategies as st

from shardforge.scheduler.chunks import CHUNK, SHORT, Chunks, concatenated, frozen, in_order, repeated
from shardforge.sql.types import oids
from shardforge.sql.types.values import Array
from shardforge.storage.rows import valuecodec

NEAR_AN_EDGE = st.builds(lambda chunks, more: max(chunks * CHUNK + more, 0), st.integers(0, 20), st.integers(-2, 2))
BOUNDS = st.none() | NEAR_AN_EDGE | NEAR_AN_EDGE.map(lambda bound: -bound)


def assert_same(found, expected):
    assert isinstance(found, Chunks if len(expected) > SHORT else tuple)
    assert (len(found), tuple(found)) == (len(expected), expected)
    assert found == frozen(expected)
    assert hash(found) == hash(frozen(expected))


@given(NEAR_AN_EDGE, BOUNDS, BOUNDS, st.sampled_from([None, -1, 2]))
def test_slices(count, start, stop, step):
    items = tuple(range(count))
    assert_same(frozen(items)[start:stop:step], items[start:stop:step])


@given(NEAR_AN_EDGE, NEAR_AN_EDGE)
def test_sums_and_products(first, second):
    assert_same(concatenated(frozen(range(first)), repeated(7, second), (1,)), (*range(first), *[7] * second, 1))
    assert_same(repeated(7, second), (7,) * second)


@given(NEAR_AN_EDGE, NEAR_AN_EDGE, NEAR_AN_EDGE)
def test_order(first, second, changed):
    one, other = tuple(range(first)), tuple(-1 if item == changed else item for item in range(second))
    for a, b in (one, other), (other, one):
        assert (frozen(a) < frozen(b), frozen(a) == frozen(b), frozen(a) >= frozen(b)) == (a < b, a == b, a >= b)


def test_single_items():
    items = frozen(range(10_000))
    assert (items[0], items[CHUNK], items[-1], next(reversed(items))) == (0, CHUNK, 9_999, 9_999)
    assert 9_999 in items
    assert None not in items
    assert pickle.loads(pickle.dumps(items)) == items
    with pytest.raises(IndexError):
        items[10_000]


@pytest.mark.parametrize(("oid", "made"), [(1007, int), (oids.TEXT_ARRAY, str)])
@given(count=NEAR_AN_EDGE, null=NEAR_AN_EDGE)
def test_arrays_come_back_from_the_disk(oid, made, count, null):
    array = Array(None if number == null else made(number) for number in range(count))
    encode, decode = valuecodec.variable(oid)
    assert decode(encode(array)) == array


@pytest.mark.parametrize("work", [list, hash, lambda items: None in items, lambda items: items[1:]])
def test_whatever_goes_over_the_items_yields(work, pacer):
    items = frozen(range(100 * CHUNK))
    before = pacer.yields
    work(items)
    assert pacer.yields - before >= 100


def test_an_iterator_outlives_its_sequence(pacer, monkeypatch):
    monkeypatch.setattr(pacer, "free_later", lambda rows, weight: rows.clear())
    assert sum(iter(repeated(1, 100_000))) == 100_000


def test_the_runs_of_a_long_sort_are_freed_later(pacer, monkeypatch):
    freed_later = []
    monkeypatch.setattr(pacer, "free_later", lambda runs, weight: freed_later.append(len(runs) * weight))
    assert list(in_order(range(5 * SHORT, 0, -1))) == list(range(1, 5 * SHORT + 1))
    assert freed_later == [5 * SHORT]
