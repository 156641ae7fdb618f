"""Requests a statement's locks of different kinds from remote leaders in one round trip, before they are needed.

An INSERT, for example, must lock its new keys and the rows that its foreign keys reference:

    try:
        await ask_ahead(transaction, referenced | dict.fromkeys(new, NEW))
        ...                                     locking the new keys now needs no message
        await keep_referenced(transaction, referenced)
    finally:
        transaction.row_locks.drop_ahead()

This is only an optimization. A key that was not requested ahead is locked when the statement reaches it, and an unused
lock is released.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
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
"""Maximum number of rows referenced by foreign keys that are locked in one batch and cached."""

NEW: Final = PLAIN[LockStrength.UPDATE]
"""The lock request for a row or unique index entry that is inserted or deleted."""
REFERENCED_ROW: Final = PLAIN[LockStrength.KEY_SHARE]
REFERENCED_ENTRY: Final = Wish(LockStrength.KEY_SHARE, LockStrength.KEY_SHARE, LockStrength.KEY_SHARE)
"""The lock request for a foreign key that references a unique index other than the primary key."""


def is_kept(transaction: Transaction, key: bytes) -> bool:
    """Whether a row is known to exist and is locked against deletion. For an index entry, this covers its row."""
    referenced = transaction.row_locks.referenced
    return referenced is not None and key in referenced and not transaction.has_changed(key)


def remote_lock_requests(transaction: Transaction, rows: Mapping[bytes, Wish]) -> dict[bytes, Wish]:
    """Return those of a statement's keys that would need a remote call when the statement reaches them."""
    wanted: dict[bytes, Wish] = {}
    for key, wish in each(rows.items()):
        is_settled = wish.vacant is LockStrength.KEY_SHARE and is_kept(transaction, key)
        if not is_settled and (remote := remote_wish(transaction, key, wish)) is not None:
            wanted.setdefault(*remote)
    return wanted


async def ask_ahead(transaction: Transaction, rows: Mapping[bytes, Wish], serial: Serial | None = None) -> int | None:
    """Request the locks that `remote_lock_requests` selects. For `serial` and the result, see `RowLocks.take_ahead`."""
    wanted = remote_lock_requests(transaction, rows)
    if not wanted and serial is None:
        return None
    if transaction.isolation is not Isolation.READ_COMMITTED:
        await transaction.read_timestamp()
    return await transaction.row_locks.take_ahead(transaction, wanted, serial)


async def keep_referenced(transaction: Transaction, referenced: Mapping[bytes, Wish]) -> None:
    """Lock rows for the upcoming foreign key checks, stopping at the first that is missing or would need a wait."""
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
            set_back(transaction, key, before)  # an entry must not stay locked without its row (rule R11)
            break
        locks.referenced.add(key)
    locks.drop_ahead()
    await transaction.settle_locks()


def _try_share(transaction: Transaction, key: bytes) -> bytes | None:
    """Lock a key for KEY SHARE without a call, and return its value. Return None if it has none or needs a call.

    A row that is gone since the snapshot is no error here, because it may only have moved. The check decides that.
    """
    with transaction.as_of_now():
        lock = try_lock_row(transaction, key, LockStrength.KEY_SHARE, WaitPolicy.FOUND)
    return None if lock is None else lock.value


async def share_leading(transaction: Transaction, keys: Sequence[bytes]) -> int:
    """Lock rows for KEY SHARE up to the first that is missing or would need a wait, and return how many were locked.

    Stopping there keeps the order of the locks: no later row is held while the caller waits for that one.
    """
    await transaction.escalate_if_due()
    count = 0
    try:
        await ask_ahead(transaction, dict.fromkeys(keys, REFERENCED_ROW))
        for key in each(keys):
            if not is_kept(transaction, key) and _try_share(transaction, key) is None:
                break
            count += 1
    finally:
        transaction.row_locks.drop_ahead()
    await transaction.settle_locks()
    return count


async def lock_referenced(transaction: Transaction, keys: Iterable[tuple[bytes, Wish]]) -> None:
    """Run `ask_ahead` and `keep_referenced` for foreign key checks that are about to run."""
    referenced = dict(islice(keys, REFERENCED_MAX))
    try:
        await ask_ahead(transaction, referenced)
        await keep_referenced(transaction, referenced)
    finally:
        transaction.row_locks.drop_ahead()
