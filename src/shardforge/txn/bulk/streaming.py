"""Streams a large transaction's buffered writes to the shards, and undoes them for ROLLBACK TO.

Streaming keeps the write buffer within its memory limit. A streamed write is stored in its shard as an *intent*, an
uncommitted value that other transactions ignore. A key has only one intent, which its next write replaces. So any
earlier value that a savepoint or a running statement may still need is first spilled to a temporary file.

Invariant: a write leaves the buffer only after its leader has acknowledged it. Until then, the buffered write masks an
intent whose state is unknown. A transaction can therefore continue from a savepoint after a statement has failed or was
cancelled at any point during streaming.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import TYPE_CHECKING, Final

from shardforge import limits
from shardforge.scheduler.chunks import Pile, sorted_keys
from shardforge.scheduler.keytables import KeyTable
from shardforge.scheduler.yielding import each, parts, takes_long, yield_point
from shardforge.shard.state.command import KeyValue
from shardforge.shard.state.descriptor import META_START
from shardforge.storage.spill import SpillSpace
from shardforge.txn.bulk.streamed import Streamed
from shardforge.txn.hidden import HiddenWrites
from shardforge.txn.undo_log import UndoLog

if TYPE_CHECKING:
    from shardforge.txn.coordinator import Coordinator
    from shardforge.txn.transaction import Transaction

KEYS_A_STEP: Final = limits.declare(__name__, "KEYS_A_STEP", 250, small=3)
"""Number of keys whose earlier values are held in memory at a time."""


async def stream(coordinator: Coordinator, transaction: Transaction, *, everything: bool = False) -> None:
    """Stream the transaction's buffered writes as intents. Catalog rows are included only with `everything`.

    Raises the errors of `Streamed.add` and of temporary files.
    """
    undo, space = None if everything else transaction.writes.undo, coordinator.memory.spill
    if undo is not None and space.lacks_space():
        return
    values = transaction.writes.values
    keys = sorted_keys(values)
    if not everything:
        del keys[bisect_left(keys, META_START) :]
    if not keys:
        return
    takes_long()
    writes: list[KeyValue] = Pile()
    for batch in parts(keys):
        writes += values.pairs(batch)
        if transaction.streamed is not None and transaction.streamed.keys.has_any(batch):
            transaction.writes.rewrites = True
    for hidden in () if everything else transaction.writes.all_hidden():
        await _spill_hidden(transaction, hidden, space)
    if undo is not None:
        await _spill_undo(transaction, undo, space)
    streamed = transaction.streamed = transaction.streamed or Streamed(coordinator.client, writes[0][0])
    if everything:  # the transaction is committing and will not read again
        await streamed.add(transaction, writes)
        return
    new_keys: list[bytes] = Pile()
    for key, value in each(writes):
        if key not in streamed.keys:
            new_keys.append(key)
        streamed.keys[key] = value is not None
    await streamed.add(transaction, writes)
    transaction.writes.became_intents(writes, new_keys)


async def _spill_hidden(transaction: Transaction, hidden: HiddenWrites, space: SpillSpace) -> None:
    """Save the earlier state of each key whose write is hidden from a statement or cursor.

    That state may be an intent that is about to be replaced, so it is read back from the leader first.
    """
    recent = hidden.recent
    keys: list[bytes] = Pile(each(recent))
    for first in range(0, len(keys), KEYS_A_STEP):
        batch = keys[first : first + KEYS_A_STEP]
        unknown = [key for key in batch if recent[key][0] is None]
        intents = await transaction.intents_on(unknown)
        for key in unknown:
            recent[key] = key in intents, intents.get(key)
        if not space.lacks_space():  # a DELETE must still work when the disk is full
            hidden.spill(batch, space)
        yield_point()


async def _spill_undo(transaction: Transaction, undo: UndoLog, space: SpillSpace) -> None:
    """Atomically spill the recent undo entries, together with the intents that their writes are about to replace."""
    assert transaction.savepoints is not None, "there is an undo log"
    pieces = []
    first_writes: KeyTable[int] = KeyTable()
    for first in range(0, len(undo.recent), KEYS_A_STEP):
        some = undo.recent[first : first + KEYS_A_STEP]
        intents = await transaction.intents_on([key for key, existed, _ in some if not existed])
        entries = [(key, True, old) if had else (key, key in intents, intents.get(key)) for key, had, old in some]
        for position, (key, existed, _) in enumerate(entries, undo.spilled + first):
            if not existed and key in transaction.locks:
                first_writes[key] = position
        pieces.append(undo.write(first, entries, space))
        yield_point()
    transaction.savepoints.note_first_writes(first_writes)
    undo.forget_recent(pieces)


async def undo_streamed(transaction: Transaction, position: int) -> None:
    """Undo the spilled undo log entries from `position` on. No recent entry may remain. May yield.

    Raises the same errors as `stream`. After an error, nothing may be read or committed until this has been retried
    with the same or a lower position.
    """
    writes, undo, streamed = transaction.writes, transaction.writes.undo, transaction.streamed
    assert undo is not None, "there is a savepoint"
    assert streamed is not None, "entries are spilled"
    while undo.spilled > position:
        entries = undo.last_spilled(position)
        oldest = {entry[0]: entry for entry in reversed(entries)}.values()
        await streamed.retract(transaction, [key for key, existed, _ in oldest if not existed and key < META_START])
        for entry in oldest:
            writes.restore(entry)
        undo.drop_spilled(len(entries))
        await transaction.stream()
        yield_point()
