"""Plans one commit attempt by partitioning a transaction according to the current shard map.

`commit` makes a new plan for each attempt. The plan lists the writes that each shard receives and the reads and locks
that each shard must validate. It also chooses the *anchor*, which is the written key whose shard stores the commit
record. The *deciding call* is the last call of an attempt. It goes to the anchor's shard and commits the transaction.
"""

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
"""A shard's writes are sorted if there are more than this, which saves each replica's engine a third of its time.

Sorting fewer writes gains nothing.
"""


class Attempt:
    """A transaction's writes, locks and reads, grouped by shard. The constructor may yield if there are many reads."""

    def __init__(self, router: Router[Shard], transaction: Transaction, earlier: Attempt | None) -> None:
        self.parts = _parts(router, transaction)
        self.anchor: bytes = _anchor(transaction, self.parts) if earlier is None else earlier.anchor
        """The written key next to which the commit record is stored. Retries reuse it, because intents refer to it."""
        self.home = router.shard_of(self.anchor)
        self.lock_epochs = transaction.row_locks.present()
        self.checks = _checks(router, transaction, self.lock_epochs)
        self.reads: Reads | None = None
        """The reads that the deciding call validates. That call also validates the locks in its shard."""
        portions = self.checks.pop(self.home, None) if self.checks else None
        if portions:
            self.reads = portions.pop()
            if portions:
                self.checks[self.home] = portions
        self.timestamp = Timestamp(0)
        """The commit timestamp of a two-phase attempt, or 0 until it is allocated."""

    def reaches_all_locks(self) -> bool:
        """Whether every shard that knows of the transaction receives `Prewrite` or `Check`, and so learns of COMMIT."""
        return all(shard in self.parts or shard in self.checks for shard in self.lock_epochs)


def is_large(transaction: Transaction) -> bool:
    """Whether the transaction is so large that its leaders finish it in several steps."""
    locks = transaction.row_locks
    return transaction.streamed is not None or locks.spans is not None or len(locks.held) > LOCKS_A_TURN


def _parts(router: Router[Shard], transaction: Transaction) -> dict[Shard, list[KeyValue]]:
    """Group the writes by shard. The lists are empty if the writes were already streamed as intents."""
    parts: dict[Shard, list[KeyValue]] = {}
    if transaction.streamed is not None:
        parts = {shard: [] for shard in current_shards(router, transaction.streamed.shards)}
    else:
        for write in transaction.writes.values.items():
            parts.setdefault(router.shard_of(write[0]), []).append(write)
    for shard, writes in parts.items():
        if len(writes) > UNSORTED_MAX:
            writes.sort()  # keys are unique, so values are never compared
        transaction.row_locks.enter(transaction, shard)
    return parts


def _anchor(transaction: Transaction, parts: dict[Shard, list[KeyValue]]) -> bytes:
    if transaction.streamed is not None:
        return transaction.streamed.anchor
    anchor_shard = next(iter(parts)) if len(parts) == 1 else max(parts.items(), key=_anchor_rank)[0]
    return parts[anchor_shard][0][0]


def _anchor_rank(part: tuple[Shard, list[KeyValue]]) -> tuple[bool, bool, int]:
    """Rank a shard as a candidate for holding the anchor. The highest rank wins.

    The anchor's shard needs no intents for its writes, which favours a shard with a huge value or many writes. A shard
    with a local leader needs no messages.
    """
    shard, writes = part
    return largest_value(writes) > COMMAND_BYTES_MAX, shard.local is not None, len(writes)


def _checks(
    router: Router[Shard], transaction: Transaction, lock_epochs: dict[Shard, Timestamp]
) -> dict[Shard, list[Reads]]:
    """Return the shards that must validate the commit (rule R3), each with the reads made there.

    The lock on a written row needs no check, because the prewrite covers it.
    """
    checks: dict[Shard, list[Reads]] = {}
    if is_large(transaction):
        checks = {shard: [] for shard, lock_epoch in lock_epochs.items() if lock_epoch != NO_LOCKS}
    elif len(lock_epochs) > 1:
        values = transaction.writes.values
        checks = {router.shard_of(key): [] for key in transaction.locks if key not in values}
    reads, snapshot = transaction.reads, transaction.snapshot
    if reads is not None and snapshot:
        for key in each(reads.keys):
            _read_batch(checks, router.shard_of(key), snapshot).keys.append(key)
        for position, span in enumerate(each(reads.spans)):
            index = reads.indexes.get(position)
            for shard, low, high in router.shards_of(span[0], span[1]):
                batch = _read_batch(checks, shard, snapshot)
                if index is not None:
                    batch.indexes[len(batch.spans)] = index.shape, index.numbers
                batch.spans.append((low, high))
    return checks


def _read_batch(checks: dict[Shard, list[Reads]], shard: Shard, snapshot: Timestamp) -> Reads:
    """Return the shard's last batch of reads, or start a new batch if that one is full."""
    batches = checks.setdefault(shard, [])
    if not batches or len(batches[-1].keys) + len(batches[-1].spans) >= READS_A_CALL:
        batches.append(Reads(snapshot, [], []))
    return batches[-1]
