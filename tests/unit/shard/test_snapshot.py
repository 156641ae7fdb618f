"""States that are kept for others to pull: how long, and for whom."""

from __future__ import annotations

from typing import Any

import pytest

from shardforge.adapters.clock import SystemClock
from shardforge.errors import StorageError
from shardforge.ids import NodeId, ShardId
from shardforge.rpc.calls import unpack
from shardforge.shard.snapshot import fetch
from shardforge.shard.snapshot.fetch import RateLimiter
from shardforge.shard.snapshot.pins import IDLE_SECONDS, PULLED_SECONDS, Pins
from shardforge.shard.snapshot.transfer import Pull, SnapshotCounters, unpack_piece
from shardforge.storage.memory import MemoryEngine
from tests.inline import Inline


def pins_over_one_pair() -> tuple[Pins, MemoryEngine]:
    engine = MemoryEngine()
    engine.write([(b"k", b"v")])
    return Pins(Inline()), engine


async def test_what_is_pulled_to_its_end_is_kept_a_little_longer() -> None:
    pins, engine = pins_over_one_pair()
    one, two = pins.pin(engine, 0.0), pins.pin(engine, 0.0)
    piece, last = await pins.piece(one, b"", NodeId(2), 1.0)
    assert last
    assert unpack_piece(piece) == ([(b"k", b"v")], True)
    assert pins.pullers() == {2}
    assert not pins.expire(1.0 + PULLED_SECONDS)
    assert pins.expire(1.1 + PULLED_SECONDS), "its answer may be lost"
    assert pins.pullers() == set()
    with pytest.raises(StorageError):
        await pins.piece(one, b"", NodeId(2), 4.0)
    assert not pins.expire(IDLE_SECONDS), "nobody has begun to pull the other one"
    assert pins.expire(IDLE_SECONDS + 0.1)
    with pytest.raises(StorageError):
        await pins.piece(two, b"", NodeId(3), 20.0)


class Wire:
    """Brings each piece damaged at first."""

    def __init__(self, pins: Pins) -> None:
        self._pins = pins
        self._calls = 0

    async def call(self, node: NodeId, _method: str, body: bytes, _seconds: float) -> bytes:
        pull = unpack(body, Pull)
        piece, _ = await self._pins.piece(pull.pin, pull.after, node, 0.0)
        self._calls += 1
        return piece if self._calls % 2 == 0 else piece.replace(b"value", b"vague")


async def test_pieces_that_arrive_damaged_are_asked_for_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fetch, "PAUSE_SECONDS", 0.0)
    engine, staged = MemoryEngine(), MemoryEngine()
    pairs = [(b"k%d" % number, b"value %d" % number) for number in range(5)]
    engine.write(pairs)
    pins = Pins(Inline(), piece_bytes=20)
    network: Any = Wire(pins)
    pulling = fetch.Fetch(network, Inline(), SystemClock(), SnapshotCounters(), RateLimiter(1e9))
    await pulling.pull(NodeId(2), ShardId(1), pins.pin(engine, 0.0), staged)
    assert list(staged.scan(b"k", b"l")) == pairs


async def test_who_pulls_another_state_is_left_alone() -> None:
    pins, engine = pins_over_one_pair()
    pins.pin(engine, 0.0)
    newer = pins.pin(engine, 9.0)
    await pins.piece(newer, b"", NodeId(3), 10.0)
    assert pins.expire(IDLE_SECONDS + 0.5), "the first one"
    assert pins.pullers() == {3}
