"""What one attempt to commit asks of each shard, by the map of the shards as it is now."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from shardforge import limits
from shardforge.ids import Timestamp
from shardforge.scheduler.yielding import each
from shardforge.shard.calls.commits import Reads
from shardforge.shard.calls.locks import NO_LOCKS
from shardforge.shard.client.client import Shard
from shardforge.shard.client.router import Router
from shardforge.shard.leader.local import LOCKS_A_TURN
from shardforge.shard.state.command import KeyValue
from shardforge.shard.state.weights import COMMAND_BYTES_MAX, largest_value
from shardforge.txn.row_locks import current_shards

if TYPE_CHECKING:
    from shardforge.txn.transaction import Transaction

READS_A_CALL: Final = limits.declare(__name__, "READS_A_CALL", 2_000, small=2)
UNSORTED_MAX: Final = limits.declare(__name__, "UNSORTED_MAX", 16, small=1)
"""More writes are sorted, which saves each replica's engine a third of its time. For fewer it saves nothing."""


class Attempt:
    """A transaction's writes, locks and reads, by shard. Dividing many reads yields."""

    def __init__(self, router: Router[Shard], transaction: Transaction, earlier: Attempt | None) -> None:
        self.parts = _parts(router, transaction)
        self.anchor: bytes = _anchor(transaction, self.parts) if earlier is None else earlier.anchor
        """The written key beside which the record is. It is chosen once, because intents name it."""
        self.home = router.shard_of(self.anchor)
        self.lock_epochs = transaction.row_locks.present()
        self.checks = _checks(router, transaction, self.lock_epochs)
        self.reads: Reads | None = None
        """The reads that the deciding call checks. It checks the locks in its shard too."""
        portions = self.checks.pop(self.home, None) if self.checks else None
        if portions:
            self.reads = portions.pop()
            if portions:
                self.checks[self.home] = portions
        self.timestamp = Timestamp(0)
        """The commit timestamp of an attempt in two phases, once it is allocated."""

    def reaches_all_locks(self) -> bool:
        """Whether every shard that knows the transaction gets `Prewrite` or `Check`, and so hears of its COMMIT."""
        return all(shard in self.parts or shard in self.checks for shard in self.lock_epochs)


def is_large(transaction: Transaction) -> bool:
    """Whether its leaders end a transaction in steps."""
    locks = transaction.row_locks
    return transaction.streamed is not None or locks.spans is not None or len(locks.held) > LOCKS_A_TURN


def _parts(router: Router[Shard], transaction: Transaction) -> dict[Shard, list[KeyValue]]:
    """The writes of each shard; none where they were streamed."""
    parts: dict[Shard, list[KeyValue]] = {}
    if transaction.streamed is not None:
        parts = {shard: [] for shard in current_shards(router, transaction.streamed.shards)}
    else:
        for write in transaction.writes.values.items():
            parts.setdefault(router.shard_of(write[0]), []).append(write)
    for shard, writes in parts.items():
        if len(writes) > UNSORTED_MAX:
            writes.sort()  # no two have the same key, so no values are compared
        transaction.row_locks.enter(transaction, shard)
    return parts


def _anchor(transaction: Transaction, parts: dict[Shard, list[KeyValue]]) -> bytes:
    if transaction.streamed is not None:
        return transaction.streamed.anchor
    home = next(iter(parts)) if len(parts) == 1 else max(parts.items(), key=_fitness)[0]
    return parts[home][0][0]


def _fitness(part: tuple[Shard, list[KeyValue]]) -> tuple[bool, bool, int]:
    """The anchor's writes need no intents, and a shard that is led here needs no messages."""
    shard, writes = part
    return largest_value(writes) > COMMAND_BYTES_MAX, shard.local is not None, len(writes)


def _checks(
    router: Router[Shard], transaction: Transaction, lock_epochs: dict[Shard, Timestamp]
) -> dict[Shard, list[Reads]]:
    """The shards that rule R3 asks, each with what was read there. A prewrite stands for the lock of a written row."""
    checks: dict[Shard, list[Reads]] = {}
    if is_large(transaction):
        checks = {shard: [] for shard, lock_epoch in lock_epochs.items() if lock_epoch != NO_LOCKS}
    elif len(lock_epochs) > 1:
        values = transaction.writes.values
        checks = {router.shard_of(key): [] for key in transaction.locks if key not in values}
    reads, snapshot = transaction.reads, transaction.snapshot
    if reads is not None and snapshot:
        for key in each(reads.keys):
            _portion(checks, router.shard_of(key), snapshot).keys.append(key)
        for span in each(reads.spans):
            for shard, low, high in router.shards_of(span[0], span[1]):
                _portion(checks, shard, snapshot).spans.append((low, high))
    return checks


def _portion(checks: dict[Shard, list[Reads]], shard: Shard, snapshot: Timestamp) -> Reads:
    """The portion of a shard's reads that has room for one more."""
    portions = checks.setdefault(shard, [])
    if not portions or len(portions[-1].keys) + len(portions[-1].spans) >= READS_A_CALL:
        portions.append(Reads(snapshot, [], []))
    return portions[-1]
