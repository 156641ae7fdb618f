"""Scans a shard's dirty (recently written) spans for row versions that no reader needs, and removes them.

The garbage collector (`garbage`) runs such a *sweep* for the versions that are missing from its in-memory queue, for
example after a leader change.

Until deleted keys are compacted away, a RocksDB iterator skips a whole run of them in one uninterruptible call. So when
a sweep removes many keys, it keeps one in STONES until compaction, as a *stepping stone* at which a scan can yield
(docs/internals/storage-and-repair.md).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from hashlib import blake2b
from typing import TYPE_CHECKING, Final

from shardforge.ids import Bounds, Timestamp
from shardforge.scheduler.yielding import each, run_preemptible, yield_point
from shardforge.shard.state.command import Collect, Outcome
from shardforge.storage import mvcc
from shardforge.storage.engine import Outline
from shardforge.versions import ClusterVersion

if TYPE_CHECKING:
    from shardforge.shard.leader.leader import Leader

SEEK_PAIRS: Final = 8
"""Seeking to a new span costs as much as reading this many pairs."""
STONES: Final = 32
STONES_US: Final = 600_000_000
"""The maximum lifetime of a stepping stone. A busy shard requests no compaction, but RocksDB runs its own by then."""


def is_stone(key: bytes, seed: int) -> bool:
    """Whether a key's garbage is kept as a stepping stone. Each value of `seed` selects different keys."""
    return not blake2b(key, digest_size=1, salt=seed.to_bytes(8)).digest()[0] % STONES


def collection(leader: Leader, keys: Sequence[bytes], horizon: Timestamp, deletions_since: Timestamp) -> Collect:
    """Return the command that removes these versions or deletion records."""
    return Collect(keys, horizon, deletions_since, leader.host.gate.allows(ClusterVersion.V0_7))


class Sweep:
    """One incremental pass over the spans that are dirty when it starts."""

    def __init__(
        self, leader: Leader, until: Timestamp, seed: int, pairs_max: int, spans: Sequence[Bounds] | None = None
    ) -> None:
        """Sweep for unqueued garbage from commits up to `until`. `seed` seeds the choice of stepping stones.

        If `spans` is given, they are scanned instead of the dirty spans.
        """
        self.retained = Timestamp(0)
        """The horizon at which the garbage that this sweep had to retain becomes collectable, or 0 if there is none."""
        self.left_stones = False
        """Whether garbage below the horizon may remain."""
        self._leader = leader
        self._replica = replica = leader.replica
        self._spans = deque(replica.machine.dirt.spans(*replica.descriptor.span.bounds) if spans is None else spans)
        self._until = until
        self._seed = seed
        self._pairs_max = pairs_max

    @property
    def done(self) -> bool:
        """Whether all spans have been scanned."""
        return not self._spans

    def needs_stones(self, removed: int) -> bool:
        """Return whether a step that removes this many pairs must leave stepping stones."""
        return 3 * removed > self._pairs_max

    async def step(self, horizon: Timestamp, deletions_since: Timestamp) -> int:
        """Remove the garbage among the next pairs, and return the number of keys. Raises: StorageError."""
        keys, size = await run_preemptible(self._next_garbage, horizon), 2 * self._pairs_max
        for at in range(0, len(keys), size):
            command = collection(self._leader, keys[at : at + size], horizon, deletions_since)
            outcome = await self._replica.ordered(command)
            self.left_stones |= outcome is not Outcome.APPLIED
        return len(keys)

    def _next_garbage(self, horizon: Timestamp) -> list[bytes]:
        found = self._look(horizon)
        keys = found
        if self.needs_stones(len(found)):
            stones = {key for key in each({mvcc.key_of(one) for one in each(found)}) if is_stone(key, self._seed)}
            others = [one for one in each(found) if mvcc.key_of(one) not in stones]
            keys = others if self.needs_stones(len(others)) else found
        # If the keys need several commands, one may be lost. Keep the tombstones, which must not be removed before the
        # versions that they hide.
        if len(keys) > 2 * self._pairs_max:
            keys = [key for key in each(keys) if mvcc.is_row(key)]
        self.left_stones |= len(keys) < len(found)
        return keys

    def _look(self, horizon: Timestamp) -> list[bytes]:
        """Return the garbage among one step's pairs, which may cover many small spans. May yield."""
        outline, spans, pairs_left = Outline(self._replica.machine.engine), self._spans, self._pairs_max
        keys: list[bytes] = []
        while spans and pairs_left > 0:
            start, end = spans.popleft()
            found = mvcc.garbage(outline, start, end, horizon, pairs_left, until=self._until, may_yield=True)
            if found.resume is not None:
                spans.appendleft((found.resume, end))
            keys += found.keys
            pairs_left -= found.looked + SEEK_PAIRS
            self.retained = Timestamp(max(self.retained, found.retained))
            yield_point()
        return keys
