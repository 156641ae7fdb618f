"""Locks of several kinds that a statement gets from other processes in one round trip.

    try:
        await ask_ahead(transaction, referenced | dict.fromkeys(new, NEW))
        ...                                     the new keys are locked in their turn, without a message
        await keep_referenced(transaction, referenced)
    finally:
        transaction.row_locks.drop_ahead()

Asking ahead decides nothing: a key that is missing here is locked in its turn, and a needless one is given back.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import islice
from typing import Final

from shardforge import limits
from shardforge.scheduler.yielding import each
from shardforge.shard.calls.locks import PLAIN, Wish
from shardforge.shard.locks.locks import LockStrength
from shardforge.txn.entry_locks import remote_wish
from shardforge.txn.locking import holds, set_back, try_lock_row
from shardforge.txn.row_locks import Serial
from shardforge.txn.rows import Isolation, WaitPolicy
from shardforge.txn.transaction import Transaction

REFERENCED_MAX: Final = limits.declare(__name__, "REFERENCED_MAX", 4096, small=2)
"""This many rows that foreign keys refer to are locked together, and remembered."""

NEW: Final = PLAIN[LockStrength.UPDATE]
"""The wish for a row or a unique entry that comes or goes."""
REFERENCED_ROW: Final = PLAIN[LockStrength.KEY_SHARE]
REFERENCED_ENTRY: Final = Wish(LockStrength.KEY_SHARE, LockStrength.KEY_SHARE, LockStrength.KEY_SHARE)
"""The wish of a foreign key that refers to another unique index than the primary key."""


def is_kept(transaction: Transaction, key: bytes) -> bool:
    """Whether a row is known to be there, and locked against its deletion. An entry stands for its row."""
    referenced = transaction.row_locks.referenced
    return referenced is not None and key in referenced and not transaction.has_changed(key)


def worth_asking(transaction: Transaction, rows: Mapping[bytes, Wish]) -> dict[bytes, Wish]:
    """Those of a statement's keys that would take a call in their turn."""
    wanted: dict[bytes, Wish] = {}
    for key, wish in each(rows.items()):
        is_settled = wish.vacant is LockStrength.KEY_SHARE and is_kept(transaction, key)
        if not is_settled and (remote := remote_wish(transaction, key, wish)) is not None:
            wanted.setdefault(*remote)
    return wanted


async def ask_ahead(transaction: Transaction, rows: Mapping[bytes, Wish], serial: Serial | None = None) -> int | None:
    """Ask for the keys that are `worth_asking`; see `RowLocks.take_ahead`."""
    wanted = worth_asking(transaction, rows)
    if not wanted and serial is None:
        return None
    if transaction.isolation is not Isolation.READ_COMMITTED:
        await transaction.read_timestamp()
    return await transaction.row_locks.take_ahead(transaction, wanted, serial)


async def keep_referenced(transaction: Transaction, referenced: Mapping[bytes, Wish]) -> None:
    """Lock rows for the checks of foreign keys that follow, up to the first that is missing or has to be waited for.

    Raises 40001 for a row that was deleted after the snapshot, as its check would.
    """
    locks = transaction.row_locks
    if not locks.has_ahead:
        return
    if locks.referenced is None or len(locks.referenced) > REFERENCED_MAX:
        locks.referenced = set()
    for key, wish in each(referenced.items()):
        if is_kept(transaction, key) or transaction.has_changed(key):
            continue
        before = transaction.locks.get(key)
        value = _try_share(transaction, key)
        if value is not None and wish.named is not None and not holds(transaction, value, wish.named):
            value = _try_share(transaction, value)
        if value is None:
            set_back(transaction, key, before)  # an entry is not kept without its row (rule R11)
            break
        locks.referenced.add(key)
    locks.drop_ahead()
    await transaction.settle_locks()


def _try_share(transaction: Transaction, key: bytes) -> bytes | None:
    """Lock a key for KEY SHARE without a call, and return its value. None: it has none, or a call is needed."""
    lock = try_lock_row(transaction, key, LockStrength.KEY_SHARE, WaitPolicy.FOUND)
    return None if lock is None else lock.value


async def lock_referenced(transaction: Transaction, keys: Iterable[tuple[bytes, Wish]]) -> None:
    """Both steps, for checks that are due."""
    referenced = dict(islice(keys, REFERENCED_MAX))
    try:
        await ask_ahead(transaction, referenced)
        await keep_referenced(transaction, referenced)
    finally:
        transaction.row_locks.drop_ahead()
