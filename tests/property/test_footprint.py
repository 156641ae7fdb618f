"""A footprint covers every key of its commit, stays small, and leaves other tables alone."""

from __future__ import annotations

import random

import pytest

from shardforge.encoding.keys import BUCKETS, bucket_boundary, prefix_end
from shardforge.ids import Timestamp, TxnId
from shardforge.shard.locks.footprint import SPANS_MAX, footprint_of, overlaps
from shardforge.shard.locks.key_spans import INDEX_PREFIX_BYTES, KeySpans
from shardforge.shard.locks.pending import Pending, PendingCommit

FORMS = ("keys", "spans", "files")


def key_of(dice: random.Random, kinds: str, table: int) -> bytes:
    heads = {"g": b"g" + dice.randbytes(6), "h": bucket_boundary(dice.randrange(BUCKETS)), "r": b"r"}
    row = bytes(dice.choices(b"\x00\x07\xff", k=dice.choice((4, 60))))
    return heads[dice.choice(kinds)] + table.to_bytes(4) + dice.randrange(3).to_bytes(4) + row


def commit_of(keys: list[bytes], form: str) -> PendingCommit:
    commit = PendingCommit(TxnId(1), Timestamp(1), [] if form == "spans" else keys)
    if form == "spans":
        commit.spans = KeySpans()
        commit.spans.add(keys)
    elif form == "files":
        commit.places = {key[:INDEX_PREFIX_BYTES] for key in keys}
    return commit


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize(("count", "tables"), [(5, 2), (300, 3), (5000, 400)])
def test_each_span_with_a_key_is_hidden(form: str, count: int, tables: int) -> None:
    dice = random.Random(count)
    keys = [key_of(dice, "ghr", dice.randrange(tables)) for _ in range(count)]
    footprint = commit_of(keys, form).footprint()
    assert len(footprint) <= 2 * SPANS_MAX
    for key in keys:
        assert overlaps(footprint, key, key + b"\x00")
        assert overlaps(footprint, key[: dice.randrange(16)], prefix_end(key[: dice.randrange(1, 16)]))


@pytest.mark.parametrize("form", FORMS)
def test_a_table_between_the_written_ones_is_not_hidden(form: str) -> None:
    dice = random.Random(0)
    footprint = commit_of([key_of(dice, "hr", dice.choice((1, 3))) for _ in range(3000)], form).footprint()
    for key in [key_of(dice, "ghr", 2) for _ in range(200)]:
        assert not overlaps(footprint, key[:7], prefix_end(key[:7]))


def test_a_span_over_two_buckets_hides_both_its_parts() -> None:
    footprint = footprint_of([], [(bucket_boundary(1) + b"x", bucket_boundary(2) + b"c")])
    for key in bucket_boundary(1) + b"y", bucket_boundary(2) + b"b":
        assert overlaps(footprint, key, key + b"\x00")


def test_a_footprint_grows_with_its_commit() -> None:
    pending, commit = Pending(lambda _: None), commit_of([b"ra"], "keys")
    pending.add(commit)
    assert not overlaps(commit.footprint(), b"rx", b"ry")
    pending.widen(commit, [b"rx"])
    assert overlaps(commit.footprint(), b"rx", b"ry")
