"""A table of very many keys behaves as a dictionary does, and nothing goes over it in one turn."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from shardforge.scheduler import hashtables
from shardforge.scheduler.hashtables import KEYS_MAX, PartitionedDict, key_set, roomy

KEYS = st.integers(-50, 50) | st.none() | st.tuples(st.integers(0, 3), st.text("ab", max_size=2))


@given(st.lists(st.tuples(KEYS, st.none() | st.integers())))
def test_it_is_a_dictionary(changes):
    table, expected = PartitionedDict([]), {}
    for key, value in changes:
        for one in table, expected:
            if value is None:
                one.pop(key, None)
            else:
                one[key] = value
        assert (key in table, table.get(key, "none")) == (key in expected, expected.get(key, "none"))
    assert (len(table), dict(table.items())) == (len(expected), expected)


def test_only_a_large_dictionary_is_divided(pacer):
    table = dict.fromkeys(range(KEYS_MAX))
    assert roomy(table) is table
    table[-1] = None
    divided = roomy(table)
    assert pacer.yields > 1000
    assert isinstance(divided, PartitionedDict)
    assert divided == table
    assert roomy(divided) is divided


def test_the_parts_are_not_full_at_the_same_time():
    sizes = [len(part) for part in key_set(range(10 * hashtables.SLOTS)).parts]
    assert max(sizes) > 1.9 * min(sizes)
    assert max(map(sizes.count, sizes)) < len(sizes) // 10
