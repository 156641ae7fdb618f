"""Copies of a SharedMap behave as copies of a dictionary do, and share what has not changed."""

from __future__ import annotations

import tracemalloc
from random import Random

from shardforge.scheduler.shared_map import SharedMap, members, move_member


def test_copies_are_independent_and_know_their_differences() -> None:
    random = Random(1)
    pairs: list[tuple[SharedMap[int, object], dict[int, object]]] = [(SharedMap(), {})]
    for _ in range(150):
        made, model = (one.copy() for one in random.choice(pairs[-2:]))
        for _ in range(random.choice([0, 1, 5, 200])):
            key = random.randrange(4000)
            if random.random() < 0.2:
                assert made.discard(key) is model.pop(key, None)
            else:
                made[key] = model[key] = object()
        other, known = random.choice(pairs)
        changed = sorted(key for key in model | known if model.get(key) is not known.get(key))
        assert sorted(made.changed_keys(other)) == changed
        assert (made == other) == (not changed)
        pairs.append((made, model))
    assert len(pairs[-1][0]) > 2000, "it has grown several times"
    for made, model in pairs[::5]:
        assert list(made.items()) == sorted(model.items())
        assert len(made) == len(model)


def test_an_edited_copy_of_a_large_map_takes_little_memory() -> None:
    whole = SharedMap(dict.fromkeys(range(100_000), True))
    tracemalloc.start()
    made = whole.copy()
    made[7] = False
    size = tracemalloc.get_traced_memory()[0]
    tracemalloc.stop()
    assert size < 10_000


def test_earlier_sets_keep_their_members() -> None:
    states = [SharedMap()]
    for oid in range(100):
        states.append(states[-1].copy())
        move_member(states[-1], oid, (), ("a",))
    for oid in range(100):
        states.append(states[-1].copy())
        move_member(states[-1], oid, ("a",), ("b",))
    for number, sets in enumerate(states):
        assert members(sets, "a") == list(range(max(number - 100, 0), min(number, 100)))
        assert members(sets, "b") == list(range(number - 100))
    assert "a" not in states[-1]
