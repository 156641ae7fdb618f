"""How much is asked of a shard's leader, by whom, and of which keys."""

from collections import Counter

import pytest

from shardforge.shard.leader.request_rate import GAP_MAX, SAMPLE, RequestRate


def test_the_sample_has_the_latest_keys_in_their_order() -> None:
    load, keys = RequestRate(), [b"h%05d" % number for number in range(2 * SAMPLE + 9)]
    for key in keys:
        load.asked(key)
    assert load.sample() == keys[-SAMPLE:]


def test_the_counts_begin_again_and_the_sample_stays() -> None:
    load = RequestRate()
    load.asked(b"h", 8)
    load.called(2, 3)
    load.called(2, 1)
    assert (load.requests, load.callers) == (8, {2: 4})
    load.restart()
    assert (load.requests, load.callers, load.sample()) == (0, {}, [b"h"])


@pytest.mark.parametrize("steps", [2, 3, 4, 7, 8, 15, 16])
def test_the_sample_shows_every_step_of_a_transaction_that_is_repeated(steps: int) -> None:
    singly, together, keys = RequestRate(), RequestRate(), [bytes([step]) for step in range(steps)]
    rounds = 10 * SAMPLE // steps
    for _ in range(rounds):
        together.count_all(keys)
        for key in keys:
            singly.count(key)
    assert (together.requests, together.sample()) == (singly.requests, singly.sample())
    assert rounds * steps - GAP_MAX < together.requests <= rounds * steps
    seen = Counter(together.sample())
    assert all(0.5 < seen[key] * steps / SAMPLE < 1.5 for key in keys), seen
