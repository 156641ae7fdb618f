"""How much is asked of a shard's leader, by whom, and of which keys."""

from shardforge.shard.leader.request_rate import SAMPLE, RequestRate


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
