"""One step of a look at all versions of a shard, for those that no reader needs.

RocksDB steps over removed keys in one call, until it has compacted them. So where much is removed, one key in STONES
stays for a while, as a *stepping stone* at which a scan can yield
(docs/design/storage-and-repair.md).
"""

from __future__ import annotations

from hashlib import blake2b
from typing import Final

from shardforge.ids import Timestamp
from shardforge.scheduler.yielding import each, run_preemptible
from shardforge.shard.command import Collect
from shardforge.shard.replica import Replica
from shardforge.storage import mvcc
from shardforge.storage.engine import Outline

STONES: Final = 32
STONES_US: Final = 600_000_000
"""A stone stays for this long. RocksDB has compacted what lay around it by then, unless the shard was not flushed."""


def is_stone(key: bytes, draw: int) -> bool:
    """Whether a key's garbage stays. Each draw chooses other keys."""
    return not blake2b(key, digest_size=1, salt=draw.to_bytes(8)).digest()[0] % STONES


def is_much(removed: int, pairs_max: int) -> bool:
    """Whether a step that removes so many pairs may have left stones."""
    return 3 * removed > pairs_max


async def sweep_step(
    replica: Replica, start: bytes, horizon: Timestamp, pairs_max: int, deletions_since: Timestamp
) -> tuple[int, bytes | None]:
    """Remove the garbage among the first pairs from a key on: how many, and where to go on. None: it is the end.

    Raises: StorageError.
    """
    keys, resume = await run_preemptible(_garbage, replica, start, horizon, pairs_max)
    for at in range(0, len(keys), 2 * pairs_max):  # the next sweep finds again what a lost command names
        await replica.ordered(Collect(keys[at : at + 2 * pairs_max], horizon, deletions_since))
    return len(keys), resume


def _garbage(replica: Replica, start: bytes, horizon: Timestamp, pairs_max: int) -> mvcc.Garbage:
    end = replica.descriptor.span.end
    keys, resume = mvcc.garbage(Outline(replica.engine), start, end, horizon, pairs_max, run_preemptible=True)
    others = [key for key in each(keys) if not is_stone(mvcc.key_of(key), horizon // STONES_US)]
    if is_much(len(others), pairs_max):
        keys = others
    if len(keys) > 2 * pairs_max:  # one of several commands may be lost: a tombstone must not go before what it hides
        keys = [key for key in each(keys) if mvcc.is_row(key)]
    return mvcc.Garbage(keys, resume)
