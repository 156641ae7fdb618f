"""A look at all versions of a shard, for those that no reader needs.

RocksDB steps over removed keys in one call, until it has compacted them. So where much is removed, one key in STONES
stays until then, as a *stepping stone* at which a scan can yield
(docs/design/storage-and-repair.md).
"""

from __future__ import annotations

from hashlib import blake2b
from typing import Final

from shardforge.ids import Timestamp
from shardforge.scheduler.yielding import each, run_preemptible
from shardforge.shard.replica.replica import Replica
from shardforge.shard.state.command import Collect, Outcome
from shardforge.storage import mvcc
from shardforge.storage.engine import Outline

STONES: Final = 32
STONES_US: Final = 600_000_000
"""A stone stays for this long at most. A busy shard asks for no compaction, but RocksDB has made its own by then."""


def is_stone(key: bytes, draw: int) -> bool:
    """Whether a key's garbage stays. Each draw chooses other keys."""
    return not blake2b(key, digest_size=1, salt=draw.to_bytes(8)).digest()[0] % STONES


class Sweep:
    """One pass over a shard, in steps."""

    def __init__(self, replica: Replica, until: Timestamp, draw: int, pairs_max: int) -> None:
        """Sweep for the garbage of the commits up to `until`, which is in no queue. `draw` chooses the stones."""
        self.done = False
        self.retained = Timestamp(0)
        """The horizon at which the garbage that this sweep had to leave can go, or 0 if it has left none."""
        self.left_stones = False
        """Whether garbage below the horizon may have stayed."""
        self._replica = replica
        self._at = replica.descriptor.span.start
        self._until = until
        self._draw = draw
        self._pairs_max = pairs_max

    def is_much(self, removed: int) -> bool:
        """Return whether a step that removes this many pairs must leave stones."""
        return 3 * removed > self._pairs_max

    async def step(self, horizon: Timestamp, deletions_since: Timestamp) -> int:
        """Remove the garbage among the next pairs, and return its count. Raises: StorageError."""
        keys, size = await run_preemptible(self._next_garbage, horizon), 2 * self._pairs_max
        for at in range(0, len(keys), size):
            outcome = await self._replica.ordered(Collect(keys[at : at + size], horizon, deletions_since))
            self.left_stones |= outcome is not Outcome.APPLIED
        return len(keys)

    def _next_garbage(self, horizon: Timestamp) -> list[bytes]:
        outline, end = Outline(self._replica.machine.engine), self._replica.descriptor.span.end
        found = mvcc.garbage(outline, self._at, end, horizon, self._pairs_max, until=self._until, run_preemptible=True)
        others = [key for key in each(found.keys) if not is_stone(mvcc.key_of(key), self._draw)]
        keys = others if self.is_much(len(others)) else found.keys
        # One of several commands may be lost, and a tombstone must not go before what it hides.
        if len(keys) > 2 * self._pairs_max:
            keys = [key for key in each(keys) if mvcc.is_row(key)]
        self._at, self.done = found.resume or end, found.resume is None
        self.retained = Timestamp(max(self.retained, found.retained))
        self.left_stones |= len(keys) < len(found.keys)
        return keys
