"""A table by key behaves as a dictionary at every size, and none of its dictionaries gets large."""

from __future__ import annotations

import random

import pytest

from shardforge.scheduler.keytables import KEYS_MAX, KeyTable


def keys(count):
    return [b"key %d" % number for number in range(count)]


@pytest.mark.parametrize("count", [10, KEYS_MAX, KEYS_MAX + 1, 2 * KEYS_MAX])
def test_it_holds_what_a_dictionary_holds_while_it_grows_and_shrinks(count):
    chance = random.Random(count)
    table, model = KeyTable(), {}
    every = keys(count)
    for key in every + chance.choices(every, k=100):
        table[key] = model[key] = chance.choice([None, chance.random()])
    chance.shuffle(every)
    for left in (count // 2, 3, 0):
        for key in chance.choices(every, k=100):  # the first dictionary has room again
            table[key] = model[key] = left
        assert (len(table), bool(table), dict(table.items())) == (len(model), True, model)
        assert sorted(table) == sorted(model)
        while len(every) > left:
            key = every.pop()
            assert (key in table, table[key], table.get(key)) == (True, model[key], model[key])
            assert table.has_any([b"other", key])
            assert table.pop(key) == model.pop(key)
            assert (key in table, table.get(key), table.pop(key), table.has_any([key])) == (False, None, None, False)
    assert not table
    with pytest.raises(KeyError):
        del table[b"other"]


def test_few_keys_keep_their_order():
    table = KeyTable()
    table.set_all(reversed(keys(KEYS_MAX)), 1)
    assert list(table) == keys(KEYS_MAX)[::-1]


def test_many_keys_are_in_small_dictionaries_and_few_in_one_again():
    table, many = KeyTable(), keys(5 * KEYS_MAX)
    table.set_all(many, None)
    assert max(map(len, table.parts())) == KEYS_MAX
    for key in many[10:]:
        del table[key]
    assert table.parts() == [dict.fromkeys(many[:10])]
