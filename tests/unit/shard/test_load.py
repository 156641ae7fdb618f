"""How much is asked of a shard's leader, by whom, and of which keys."""

from shardforge.shard.leader.request_rate import RequestRate
from shardforge.shard.leader.work_sample import KEYS_MAX, PIECES_MAX, SampledRequest, WorkSample


def test_each_key_is_a_request_and_the_counts_begin_again() -> None:
    load = RequestRate()
    load.count(b"a")
    load.count_all([b"b", b"c"])
    load.count_commit([b"d"], [b"e"])
    load.called(2, 3)
    load.called(2, 1)
    assert (load.requests, load.callers) == (4, {2: 4})
    load.restart()
    assert (load.requests, load.callers) == (0, {})


def test_a_commit_stays_whole_in_the_sample() -> None:
    load = RequestRate()
    load.sample = WorkSample()
    load.count(b"a")
    load.count_all([])
    load.count_commit([b"d", b"b"], [b"e", b"b"])
    assert load.sample.pieces() == [SampledRequest([b"a"], 1), SampledRequest([b"b", b"d"], 1, [b"b", b"e"])]


def test_the_sample_is_bounded_and_spread_over_its_whole_time() -> None:
    sample, count = WorkSample(), 20 * PIECES_MAX
    for number in range(count):
        sample.add_requests([number.to_bytes(4)])
    kept = [int.from_bytes(piece.keys[0]) for piece in sample.pieces()]
    assert (len(kept), kept) == (PIECES_MAX, sorted(kept))
    assert 0.4 < kept[PIECES_MAX // 2] / count < 0.6


def test_some_keys_of_a_large_commit_stand_for_all() -> None:
    sample, keys = WorkSample(), [number.to_bytes(4) for number in range(10 * KEYS_MAX)]
    sample.add_commit(keys, keys)
    [piece] = sample.pieces()
    assert (len(piece.keys), len(piece.locked), piece.weight) == (KEYS_MAX, KEYS_MAX, 10)
