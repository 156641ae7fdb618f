"""A transaction's locks at the leaders of its shards: taking them, giving them back, and knowing where they are.

Many rows of remote shards are locked in one round trip, *ahead* of their turn. They go back before the transaction
waits for another row, or two statements that lock the same rows in the same order could deadlock.
Invariant: a lock is noted only while its handle is not retired, so a reclaim hears of all that count (rule R6).
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

from shardforge.errors import DatabaseError
from shardforge.ids import INFINITY, NodeId, Timestamp, TxnId
from shardforge.scheduler.keytables import KeyTable
from shardforge.scheduler.waiting import ended
from shardforge.shard.calls.messages import (
    NO_LOCKS,
    Call,
    Check,
    Granted,
    LockFree,
    LockNext,
    LockRow,
    LockWaitPolicy,
    MovedError,
    NextLocked,
    Unlock,
)
from shardforge.shard.client.client import Shard, ask_all
from shardforge.shard.client.router import Router
from shardforge.shard.leader.local import LOCKS_A_TURN
from shardforge.shard.locks.key_spans import KeySpans, SpanLock
from shardforge.shard.locks.locks import LockStrength
from shardforge.shard.state.descriptor import Span
from shardforge.storage.newest_cache import ABSENT, Entry
from shardforge.txn.rows import HeldLock

if TYPE_CHECKING:
    from shardforge.txn.coordinator import Coordinator
    from shardforge.txn.transaction import Transaction

FREED_SECONDS: Final = 0.2
"""How long a client waits for a leader to free a few locks. The call goes on afterwards."""
KEYS_A_CALL: Final = 256
"""The newest versions of this many keys are read together, in a millisecond or two."""

Returned: TypeAlias = list[tuple[bytes, LockStrength | None]]
SpanKind: TypeAlias = tuple[LockStrength, bool]
"""The first two fields of a `SpanLock`."""


class Serial(NamedTuple):
    """A primary key that a sequence gives: the shard where its new rows go, and its description for `LockNext`."""

    shard: Shard
    data: bytes


class _Ahead:
    """A leader's answer for a row that was asked for before its turn."""

    def __init__(self, shard: Shard, strength: LockStrength, row: tuple[bool, Entry] | None) -> None:
        self.shard = shard
        self.strength = strength
        self.newest: Entry | None = row[1] if row is not None and row[0] else None
        """The version of a row that is locked."""
        self.is_known = row is not None
        self.refused = row is not None and not row[0]
        """Whether another transaction holds it."""


class RowLocks:
    """The row locks of one transaction, and the shards that have granted them."""

    def __init__(self, coordinator: Coordinator, txn: TxnId) -> None:
        self.held: KeyTable[HeldLock] = KeyTable()
        self.spans: dict[SpanKind, KeySpans] | None = None
        """They hold the rows that `held` has forgotten (`escalation`)."""
        self.unescalated = 0
        """The number of locks that stayed in `held` at the last escalation."""
        self.shards: dict[Shard, Timestamp] = {}
        """The shards that know of the transaction, each with the reclaim of its oldest lock there, or NO_LOCKS."""
        self.abandoned = False
        """Whether a call was given up, and may yet arrive."""
        self._coordinator = coordinator
        self._txn = txn
        self._step = 0
        self._ahead: dict[bytes, _Ahead] | None = None
        self.ahead_max = LOCKS_A_TURN
        """It asks for fewer rows ahead once it has had to give some back."""
        self.referenced: set[bytes] | None = None
        """Some of the keys in `held` that have a committed row, which nobody else can delete."""
        self._returned: dict[Shard, Returned] | None = None
        """What is to be given back."""
        self.returning: asyncio.Task[None] | None = None
        """The task that sends it."""
        self.last: tuple[bytes, Entry] | None = None
        """The row that was last locked by a call, which nobody else can change. It is mostly asked for again."""
        self.last_record: HeldLock | None = None
        """The value that was last put into `held`. Rows with the same strength and version share it, to save memory."""

    # ---- where it is known -----------------------------------------------------------------------

    def enter(self, transaction: Transaction, shard: Shard, lock_epoch: Timestamp = NO_LOCKS) -> None:
        """A shard is about to hear of the transaction, or has granted it something under a reclaim."""
        known = self.shards.get(shard)
        if known is None or lock_epoch < known:
            self.shards[shard] = lock_epoch
            self._coordinator.live[self._txn] = transaction

    def present(self) -> dict[Shard, Timestamp]:
        """`shards`, in which retired handles have given way to those of their keys."""
        for shard in self.shards:
            if shard.retired:
                self.shards = current_shards(self._coordinator.router, self.shards)
                break
        return self.shards

    def lock_epoch_in(self, span: Span) -> Timestamp:
        """The reclaim of its oldest lock in a span."""
        lock_epochs = [
            lock_epoch
            for shard, lock_epoch in self.shards.items()
            if shard.descriptor.span.overlaps(span.start, span.end)
        ]
        return min(lock_epochs, default=NO_LOCKS)

    def spans_in(self, span: Span) -> list[SpanLock]:
        """Its locks on spans in a shard."""
        found = [SpanLock(kind[0], kind[1], spans.within(*span.bounds)) for kind, spans in (self.spans or {}).items()]
        return [lock for lock in found if lock.bounds]

    @property
    def holds_any(self) -> bool:
        """Whether it has a lock to lose."""
        return len(self.held) > 0 or self.spans is not None

    async def check(self) -> None:
        """Raise 40001 unless the locks have stood until now (rule R4). Raises 57P03."""
        answers: Sequence[object] = [None]
        while None in answers:
            lock_epochs = [
                (shard, lock_epoch) for shard, lock_epoch in self.present().items() if lock_epoch != NO_LOCKS
            ]
            answers = await ask_all(
                [(shard, Check(self._txn, lock_epoch, INFINITY, None)) for shard, lock_epoch in lock_epochs]
            )

    def next_step(self) -> int:
        """The number of its next call."""
        self._step += 1
        return self._step

    # ---- taking ----------------------------------------------------------------------------------

    def try_enter(self, transaction: Transaction, shard: Shard) -> bool:
        """Enter a shard whose leader is in this process, if that can lock without a call."""
        lock_epoch = None if shard.local is None or self._returned else shard.local.lock_epoch
        if lock_epoch is not None:
            self.enter(transaction, shard, lock_epoch)
        return lock_epoch is not None

    async def take(
        self, transaction: Transaction, key: bytes, strength: LockStrength, wait: LockWaitPolicy
    ) -> tuple[bool, Entry]:
        """Ask for one row: whether it is locked, and its version. The caller notes it before anybody else runs."""
        if self._ahead is not None:
            ahead = self._ahead.pop(key, None)
            if ahead is not None and ahead.newest is not None:  # it is locked with another strength
                self.restore(key)
            if wait is not LockWaitPolicy.NEVER:
                self.ahead_max = KEYS_A_CALL
                self.drop_ahead()
            elif ahead is not None and ahead.refused and ahead.strength <= strength:
                return False, ABSENT
            elif ahead is not None and not ahead.is_known:
                # The commit that hid this row may have hidden many. They are asked for together again after it.
                self.ahead_max = KEYS_A_CALL
                self._ahead = {other: one for other, one in self._ahead.items() if one.is_known}
        while True:
            shard = self._coordinator.router.shard_of(key)
            if self._returned:
                await self._return_to(shard)
            try:
                granted = await shard.ask(self.request(transaction, shard, key, strength, wait))
            except MovedError:
                continue
            except BaseException:
                self.withdraw(transaction, shard, (key,))
                raise
            row = self.accept(transaction, shard, key, strength, granted)
            if row is not None:
                return row

    @property
    def is_plain(self) -> bool:
        """Whether a `request` may be made right away: nothing is locked ahead, or waits to be given back."""
        return self._ahead is None and not self._returned

    def request(
        self, transaction: Transaction, shard: Shard, key: bytes, strength: LockStrength, wait: LockWaitPolicy
    ) -> LockRow:
        """The call for one row, which is about to be made. `accept`, `withdraw` or another request follows."""
        self.enter(transaction, shard)
        transaction.waits_at = shard.node
        timeout_ms = transaction.lock_timeout_ms
        return LockRow(self._txn, self.next_step(), key, strength, wait, timeout_ms, transaction.began_us)

    def accept(
        self, transaction: Transaction, shard: Shard, key: bytes, strength: LockStrength, granted: Granted
    ) -> tuple[bool, Entry] | None:
        """What `take` returns for an answer. None: the next leader has to be asked (rule R6)."""
        transaction.waits_at = NodeId(0)
        row = None if shard.retired else granted.rows[0]
        if row is not None and row[0]:
            self.enter(transaction, shard, granted.lock_epoch)
            self.last = None if strength is LockStrength.KEY_SHARE else (key, row[1])
        return row

    def withdraw(self, transaction: Transaction, shard: Shard, keys: Sequence[bytes]) -> None:
        """A call has failed or was cancelled. The leader may have granted it all the same."""
        transaction.waits_at = NodeId(0)
        self.abandoned |= shard.local is None
        for key in keys:
            self.restore(key)

    # ---- ahead of their turn ---------------------------------------------------------------------

    async def take_ahead(
        self, transaction: Transaction, rows: Mapping[bytes, LockStrength], serial: Serial | None = None
    ) -> int | None:
        """Lock those of the rows that remote leaders give at once, in one round trip. `drop_ahead` has to follow.

        With `serial` it also locks the key of a sequence's next value, and returns that value if it got one.
        """
        parts = self._parts(rows)
        for shard in [part[0] for part in parts] + ([] if serial is None else [serial.shard]):
            self.enter(transaction, shard)
            if self._returned:
                await self._return_to(shard)
        step = self.next_step()  # one for all, since they may overtake each other
        calls: list[tuple[Shard, Call[Granted | NextLocked]]] = [
            (shard, LockFree(self._txn, step, keys, strength)) for shard, strength, keys in parts
        ]
        if serial is not None:
            calls.append((serial.shard, LockNext(self._txn, step, serial.data)))
        try:
            answers = await ask_all(calls)
        except BaseException:
            self.abandoned = True
            for shard, _, keys in parts:
                self.withdraw(transaction, shard, keys)
            raise
        for (shard, strength, keys), granted in zip(parts, answers, strict=False):
            assert not isinstance(granted, NextLocked), "LockNext comes last"
            self._note_ahead(transaction, shard, strength, keys, granted)
        if serial is None or not isinstance(allocated := answers[-1], NextLocked):
            return None
        self._note_ahead(transaction, serial.shard, LockStrength.UPDATE, allocated.keys, allocated.granted)
        return allocated.value

    def _parts(self, rows: Mapping[bytes, LockStrength]) -> list[tuple[Shard, LockStrength, list[bytes]]]:
        """The remote rows that were not asked for yet, divided into calls."""
        wanted: dict[tuple[Shard, LockStrength], list[bytes]] = {}
        for key, strength in rows.items():
            shard = self._coordinator.router.shard_of(key)
            if shard.local is None and not self.is_ahead(key):
                wanted.setdefault((shard, strength), []).append(key)
        return [
            (shard, strength, keys[first : first + KEYS_A_CALL])
            for (shard, strength), keys in wanted.items()
            for first in range(0, len(keys), KEYS_A_CALL)
        ]

    def _note_ahead(
        self,
        transaction: Transaction,
        shard: Shard,
        strength: LockStrength,
        keys: Sequence[bytes],
        granted: Granted | None,
    ) -> None:
        if granted is None or shard.retired or not keys:
            return
        self.enter(transaction, shard, granted.lock_epoch)
        if self._ahead is None:
            self._ahead = {}
        for key, row in zip(keys, granted.rows, strict=True):
            known = self._ahead.get(key)  # a row may refer to the very key that the sequence gives it
            if known is None or known.newest is None or (row is not None and row[0]):
                self._ahead[key] = _Ahead(shard, strength, row)

    @property
    def has_ahead(self) -> bool:
        """Whether the answers of `take_ahead` still count."""
        return self._ahead is not None

    def is_ahead(self, key: bytes) -> bool:
        """Whether a row was asked for, and its turn has not come."""
        return self._ahead is not None and key in self._ahead

    def from_ahead(self, key: bytes, strength: LockStrength) -> Entry | None:
        """The version of a row that is locked ahead with this strength. The caller notes it now."""
        rows = self._ahead
        if rows is None or key not in rows or rows[key].newest is None or rows[key].strength is not strength:
            return None
        ahead = rows.pop(key)
        return None if ahead.shard.retired else ahead.newest

    def drop_ahead(self) -> None:
        """Give back what is locked ahead."""
        rows, self._ahead = self._ahead, None
        if rows:
            for key, ahead in rows.items():
                if ahead.newest is not None and not ahead.shard.retired:
                    self.restore(key)

    # ---- giving back -----------------------------------------------------------------------------

    def restore(self, key: bytes) -> None:
        """Have the leader hold a row no stronger than `held` says. A remote one hears of that in a moment."""
        held, shard = self.held.get(key), self._coordinator.router.shard_of(key)
        self.last = None
        if self._ahead:
            self._ahead.pop(key, None)
        if self.referenced:
            self.referenced.discard(key)
        kept = None if held is None else held.strength
        if shard.local is not None and not self._returned and shard.local.try_unlock(self._txn, key, kept):
            return
        if not self._returned:
            self._returned = {}
            self.returning = self._coordinator.tasks.spawn(self.returned())
        self._returned.setdefault(shard, []).append((key, kept))

    async def wait_until_freed(self) -> None:
        """Wait until what was given back is free, so that others do not meet it after the client's answer."""
        returning, self.returning = self.returning, None
        if returning is not None and not returning.done():
            await ended(returning, FREED_SECONDS)

    async def returned(self) -> None:
        """Send what is to be given back. A lock whose message fails stays until the transaction ends."""
        while self._returned:
            await self._return_to(next(iter(self._returned)))

    async def _return_to(self, shard: Shard) -> None:
        while self._returned and shard in self._returned:
            rows = self._returned.pop(shard)
            if len(rows) > LOCKS_A_TURN:
                self._returned[shard], rows = rows[LOCKS_A_TURN:], rows[:LOCKS_A_TURN]
            with suppress(DatabaseError):  # a later leader has not been told of them anyway
                await shard.ask(Unlock(self._txn, self.next_step(), rows))

    def close(self) -> None:
        """The transaction is over, and `Finish` gives everything back."""
        self._returned = self._ahead = None


def try_fetch(router: Router[Shard], keys: Sequence[bytes]) -> None:
    """Have the newest versions of many keys at hand, in the shards that are led here."""
    wanted: dict[Shard, list[bytes]] = {}
    for key in keys:
        wanted.setdefault(router.shard_of(key), []).append(key)
    for shard, some in wanted.items():
        if shard.local is not None:
            shard.local.prefetch(some)


def current_shards(router: Router[Shard], lock_epochs: dict[Shard, Timestamp]) -> dict[Shard, Timestamp]:
    """The present handles of the keys of these, each with the oldest reclaim of those that it overlaps."""
    found: dict[Shard, Timestamp] = {}
    for old, lock_epoch in lock_epochs.items():
        for shard, _, _ in router.shards_of(old.descriptor.span.start, old.descriptor.span.end):
            found[shard] = min(lock_epoch, found.get(shard, lock_epoch))
    return found
