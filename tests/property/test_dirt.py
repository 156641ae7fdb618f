"""A shard's dirty prefixes are few, cover what was written, and are read back from the engine as they were."""

import random

import pytest

from shardforge.shard.state import dirty_prefixes
from shardforge.storage import mvcc
from shardforge.storage.memory import MemoryEngine


def random_key(chance: random.Random) -> bytes:
    kind = chance.choice([b"g", b"h\x00", b"r" + bytes(8), b"r" + b"\xff" * 70])
    return kind + chance.randbytes(4)


@pytest.mark.parametrize("seed", range(4))
def test_two_generations_cover_their_writes_in_bounded_room(seed):
    chance, engine, now = random.Random(seed), MemoryEngine(), dirty_prefixes.UNKNOWN
    older, recent = [], []
    for _ in range(25):
        batch = []
        if chance.random() < 0.25:
            now, older, recent = now.aged(False, batch), recent, []
        else:
            keys = [random_key(chance) for _ in range(chance.choice([1, 20, 900]))]
            now, recent = now.after_writes([(key, None) for key in keys], batch), recent + keys
        engine.write(batch)
        stored = dirty_prefixes.dirt_of(engine)
        for field in ("number", "older", "recent", "lengths", "is_wide"):
            assert getattr(stored, field) == getattr(now, field)
        assert (
            len(list(engine.scan(*mvcc.DIRT)))
            <= 1 + len(now.older) + len(now.recent)
            <= 1 + 2 * dirty_prefixes.PREFIXES_MAX
        )
        spans, written = now.spans(b"a", b"s"), older + recent
        for key in chance.sample(written, min(20, len(written))):
            assert any(start <= key < end for start, end in spans)


def test_a_shard_stores_nothing_until_a_command_of_this_release_begins_its_dirt():
    batch = []
    assert dirty_prefixes.UNKNOWN.after_writes([(b"r1", None)], batch).widened([b"h"], batch).spans(b"g", b"s") == [
        (b"g", b"s")
    ]
    assert batch == []
