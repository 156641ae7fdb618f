"""One step of a look at all versions of a shard, for those that no reader needs.

RocksDB steps over removed keys in one call, until it has compacted them. So where much is removed, one key in STONES
stays for a while, as a *stepping stone* at which a scan can give others their turns (decision 60).
"""

from __future__ import annotations

from hashlib import blake2b
from typing import Final

from shardforge.storage import mvcc
from shardforge.storage.engine import Engine, Outline

STONES: Final = 32
STONES_US: Final = 600_000_000
"""So long a stone stays. RocksDB has compacted what lay around it by then, unless the shard was not flushed."""


def is_stone(key: bytes, draw: int) -> bool:
    """Whether a key's garbage stays. Each draw chooses other keys."""
    return not blake2b(key, digest_size=1, salt=draw.to_bytes(8)).digest()[0] % STONES


def is_much(removed: int, pairs_max: int) -> bool:
    """Whether a step that removes so many pairs may have left stones."""
    return 3 * removed > pairs_max


def swept(engine: Engine, start: bytes, end: bytes, horizon: int, pairs_max: int) -> mvcc.Garbage:
    """The garbage among the first pairs of a span, but for stones. Blocks."""
    keys, resume = mvcc.garbage(Outline(engine), start, end, horizon, pairs_max)
    others = [key for key in keys if not is_stone(mvcc.key_of(key), horizon // STONES_US)]
    return mvcc.Garbage(others if is_much(len(others), pairs_max) else keys, resume)
