"""Acquires and releases a transaction's row locks at the shard leaders, and tracks which shards hold them.

Many rows of remote shards can be locked in one round trip, *ahead* of the point at which the statement needs them.
Locks taken ahead are released before the transaction waits for another row. Otherwise two statements that lock the same
rows in the same order could deadlock. The versions of locked rows are cached, so that locking such a row again needs no
call.

Terms:
- In a *lock reclaim*, a new leader rebuilds its lock table by asking every process which locks it holds.
- A *lock epoch* is the timestamp that identifies the lock reclaim under which a lock was granted. COMMIT uses it to
  detect lost locks (rule R4).
- A `Shard` handle refers to one period of one node's leadership, and is *retired* when that period ends.
- A *step* is the sequence number of a lock request. It lets a leader reject a delayed request.
- A `Wish` is a lock request whose strength depends on whether the key has a row.

Invariant: a lock is recorded only while its shard's handle is not retired, so a lock reclaim reports every lock that
the transaction relies on (rule R6).
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from shardforge import limits
from shardforge.errors import DatabaseError
from shardforge.ids import INFINITY, NodeId, Timestamp, TxnId
from shardforge.scheduler.keytables import KeyTable
from shardforge.scheduler.waiting import ended
from shardforge.shard.calls.commits import Check
from shardforge.shard.calls.locks import (
    NO_LOCKS,
    PLAIN,
    Granted,
    GrantedEach,
    LockEach,
    LockNext,
    LockRow,
    LockWaitPolicy,
    NextLocked,
    Offered,
    Unlock,
    Wish,
    Withdraw,
)
from shardforge.shard.calls.messages import Call, MovedError
from shardforge.shard.client.client import Shard, ask_all
from shardforge.shard.client.router import Router
from shardforge.shard.leader.local import LOCKS_A_TURN
from shardforge.shard.locks.claims import ClaimIndex
from shardforge.shard.locks.key_spans import KeySpans, SpanLock
from shardforge.shard.locks.locks import LockStrength
from shardforge.shard.state.descriptor import Span
from shardforge.storage.newest_cache import ABSENT, Entry
from shardforge.txn.rows import HeldLock

if TYPE_CHECKING:
    from shardforge.txn.coordinator import Coordinator
    from shardforge.txn.transaction import Transaction

RELEASE_WAIT_SECONDS: Final = 0.2
"""How long a client waits for a leader to release a few locks. The call continues after this timeout."""
KEYS_A_CALL: Final = limits.declare(__name__, "KEYS_A_CALL", 256, small=3)
"""Number of keys whose newest versions are read in one batch, which takes a millisecond or two."""
VERSIONS_BYTES_MAX: Final = limits.declare(__name__, "VERSIONS_BYTES_MAX", 512 * 1024, small=400)
"""A transaction drops its cached versions of locked rows when they exceed this size."""
_VERSION_OVERHEAD: Final = 120

type Part = tuple[Wish, list[bytes]]
type Returned = list[tuple[bytes, LockStrength | None]]
type SpanKind = tuple[LockStrength, bool]
"""The strength of a `SpanLock`, and whether it covers written keys rather than rows that are only locked."""


class Serial(NamedTuple):
    """A request to allocate and lock a primary key from a sequence.

    It holds the shard that receives the new rows, and the request data for `LockNext`.
    """

    shard: Shard
    data: bytes


class _Ahead:
    """A leader's response for a row whose lock was requested ahead."""

    def __init__(self, shard: Shard, strength: LockStrength, row: Offered) -> None:
        self.shard = shard
        self.strength = strength
        self.newest: Entry | None = row[1] if row is not None and row[0] else None
        """The row's version, if the lock was granted."""
        self.met: Entry | None = row[1] if row is not None and not row[0] and row[1][1] is not None else None
        """The row's version, if ON CONFLICT only read the row without locking it."""
        self.is_known = row is not None
        self.refused = row is not None and not row[0] and self.met is None
        """Whether another transaction holds the row."""


class RowLocks:
    """The row locks of one transaction, and the shards that have granted them."""

    def __init__(self, coordinator: Coordinator, txn: TxnId) -> None:
        self.held: KeyTable[HeldLock] = KeyTable()
        self.spans: dict[SpanKind, KeySpans] | None = None
        """Span locks, which cover the rows that escalation has removed from `held` (`escalation`)."""
        self.claims: ClaimIndex | None = None
        """An index of the locks in `held` that are claims on uncommitted values (see `claims`). None until needed."""
        self.unescalated = 0
        """The number of locks that remained in `held` after the last escalation."""
        self.shards: dict[Shard, Timestamp] = {}
        """The shards that know of the transaction, each with the lock epoch of its oldest lock there, or NO_LOCKS."""
        self.abandoned = False
        """Whether a call was abandoned and may still reach its leader."""
        self._coordinator = coordinator
        self._txn = txn
        self._step = 0
        self._ahead: dict[bytes, _Ahead] | None = None
        self.keeps_ahead = False
        """Whether locks taken ahead outlive the statement, because the following statements need them."""
        self._withdrawn_step = 0
        """The step of the last abandoned `LockEach`."""
        self.ahead_max = LOCKS_A_TURN
        """Maximum number of rows to lock ahead. It is lowered once the transaction has had to release such locks."""
        self.referenced: set[bytes] | None = None
        """A subset of the keys in `held` that have a committed row, which no other transaction can delete."""
        self._queued_releases: dict[Shard, Returned] | None = None
        """The queued releases and downgrades for each shard."""
        self.returning: asyncio.Task[None] | None = None
        """The task that sends the queued releases."""
        self._versions: dict[bytes, Entry] | None = None
        """Cached newest versions of rows that calls have locked strongly enough to exclude other writers."""
        self._versions_bytes = 0
        self.last_record: HeldLock | None = None
        """The value most recently stored in `held`. Rows with the same strength and version share it to save memory."""
        self.last_missing = b""
        """The last key that was not locked because it had no row. A statement does not guess this key again."""
        self.last_by_key: tuple[bytes, HeldLock | None] | None = None
        """The row most recently locked by a change by primary key, and its previous lock.

        If a fast path locks the row and then falls back to the general executor, the executor may have to release that
        lock.
        """

    # ---- shards that know of the transaction -----------------------------------------------------

    def enter(self, transaction: Transaction, shard: Shard, lock_epoch: Timestamp = NO_LOCKS) -> None:
        """Record that a shard is about to learn of the transaction, or has granted it a lock in `lock_epoch`."""
        known = self.shards.get(shard)
        if known is None or lock_epoch < known:
            self.shards[shard] = lock_epoch
            self._coordinator.live[self._txn] = transaction

    def present(self) -> dict[Shard, Timestamp]:
        """Return `shards`, after replacing each retired handle with the current handles for its key range."""
        for shard in self.shards:
            if shard.retired:
                self.shards = current_shards(self._coordinator.router, self.shards)
                break
        return self.shards

    def lock_epoch_in(self, span: Span) -> Timestamp:
        """Return the lock epoch of the transaction's oldest lock in a span."""
        lock_epochs = [
            lock_epoch
            for shard, lock_epoch in self.shards.items()
            if shard.descriptor.span.overlaps(span.start, span.end)
        ]
        return min(lock_epochs, default=NO_LOCKS)

    def spans_in(self, span: Span) -> list[SpanLock]:
        """Return the transaction's span locks that lie within a shard's span."""
        found = [SpanLock(kind[0], kind[1], spans.within(*span.bounds)) for kind, spans in (self.spans or {}).items()]
        return [lock for lock in found if lock.bounds]

    @property
    def holds_any(self) -> bool:
        """Whether the transaction holds any row lock or span lock."""
        return len(self.held) > 0 or self.spans is not None

    async def check(self) -> None:
        """Raise 40001 if the transaction has lost any of its locks (rule R4). Raises 57P03."""
        responses: Sequence[object] = [None]
        while None in responses:
            lock_epochs = [
                (shard, lock_epoch) for shard, lock_epoch in self.present().items() if lock_epoch != NO_LOCKS
            ]
            responses = await ask_all(
                [(shard, Check(self._txn, lock_epoch, INFINITY, None)) for shard, lock_epoch in lock_epochs]
            )

    def next_step(self) -> int:
        """Allocate the sequence number for the transaction's next call."""
        self._step += 1
        return self._step

    # ---- acquiring -------------------------------------------------------------------------------

    def try_enter(self, transaction: Transaction, shard: Shard) -> bool:
        """Call `enter` for a shard whose leader is in this process and can lock without a call.

        Otherwise return False.
        """
        lock_epoch = None if shard.local is None or self._queued_releases else shard.local.lock_epoch
        if lock_epoch is not None:
            self.enter(transaction, shard, lock_epoch)
        return lock_epoch is not None

    async def take(
        self, transaction: Transaction, key: bytes, strength: LockStrength, wait: LockWaitPolicy
    ) -> tuple[bool, Entry]:
        """Request one row lock. Return whether it was granted, and the row's version.

        The caller must record a granted lock in `held` before it yields.
        """
        if self._ahead is not None:
            ahead = self._ahead.pop(key, None)
            if ahead is not None and ahead.newest is not None:  # it was locked ahead with a different strength
                self.restore(key)
            if wait is not LockWaitPolicy.NEVER:
                self.ahead_max = KEYS_A_CALL
                self.end_series()
            elif ahead is not None and ahead.refused and ahead.strength <= strength:
                return False, ABSENT
            elif ahead is not None and not ahead.is_known:
                # A commit in progress kept the leader from answering for this row, and probably for many others. Forget
                # all unanswered rows, so that they are requested again in one batch.
                self.ahead_max = KEYS_A_CALL
                self._ahead = {other: one for other, one in self._ahead.items() if one.is_known}
        if self.returning is not None and wait is not LockWaitPolicy.NEVER:
            await self.wait_for_releases()  # a lock that is still being released could cause a false deadlock
        while True:
            shard = self._coordinator.router.shard_of(key)
            if self._queued_releases:
                await self._send_releases_to(shard)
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
        """Whether `request` can be used immediately, because no lock was taken ahead and no release is queued."""
        return self._ahead is None and not self._queued_releases

    def request(
        self, transaction: Transaction, shard: Shard, key: bytes, strength: LockStrength, wait: LockWaitPolicy
    ) -> LockRow:
        """Build the call that locks one row. Follow it with `accept`, `withdraw` or another `request`."""
        self.enter(transaction, shard)
        transaction.waits_at = shard.node
        timeout_ms = transaction.lock_timeout_ms
        return LockRow(self._txn, self.next_step(), key, strength, wait, timeout_ms, transaction.began_us)

    def accept(
        self, transaction: Transaction, shard: Shard, key: bytes, strength: LockStrength, granted: Granted
    ) -> tuple[bool, Entry] | None:
        """Convert a response into the result of `take`. Return None to retry at the next leader (rule R6)."""
        transaction.waits_at = NodeId(0)
        row = None if shard.retired else granted.rows[0]
        if row is not None and row[0]:
            self.enter(transaction, shard, granted.lock_epoch)
            self.remember(key, strength, row[1])
        return row

    def remember(self, key: bytes, strength: LockStrength, newest: Entry) -> None:
        """Cache the version of a row that a call has locked, unless other transactions can still change it."""
        if strength is not LockStrength.KEY_SHARE:
            size = _VERSION_OVERHEAD + len(newest[1] or b"")
            self._versions_bytes += size
            if self._versions is None or self._versions_bytes > VERSIONS_BYTES_MAX:
                self._versions, self._versions_bytes = {}, size
            self._versions[key] = newest

    def remembered(self, key: bytes) -> Entry | None:
        """Return the cached newest committed version of a row that a call has locked, or None."""
        return None if self._versions is None else self._versions.get(key)

    def withdraw(self, transaction: Transaction, shard: Shard, keys: Sequence[bytes]) -> None:
        """Release the keys of a failed or cancelled call, which the leader may have granted anyway."""
        transaction.waits_at = NodeId(0)
        self.abandoned |= shard.local is None
        for key in keys:
            self.restore(key)

    # ---- locking ahead ---------------------------------------------------------------------------

    async def take_ahead(
        self, transaction: Transaction, rows: Mapping[bytes, Wish], serial: Serial | None = None
    ) -> int | None:
        """Lock, in one round trip, those rows that remote leaders can grant immediately. `drop_ahead` must follow.

        If index entries point to rows in other shards, those rows take a second round trip. With `serial`, this also
        locks the key of a sequence's next value, and returns that value if one was allocated.
        """
        value = await self._request_ahead(transaction, rows, serial)
        named: dict[bytes, Wish] = {}
        for key, wish in rows.items():
            if wish.named is not None and self._ahead is not None and key in self._ahead:
                entry = self._ahead[key].newest
                if entry is not None and entry[1] is not None and not self._holds(entry[1], wish.named):
                    named[entry[1]] = PLAIN[wish.named]
        if named:
            await self._request_ahead(transaction, named, None)
        return value

    def _holds(self, key: bytes, strength: LockStrength) -> bool:
        held = self.held.get(key)
        return held is not None and held.strength >= strength

    async def _request_ahead(
        self, transaction: Transaction, rows: Mapping[bytes, Wish], serial: Serial | None
    ) -> int | None:
        """Make one round trip of `take_ahead`."""
        batches = self._plan_calls(rows)
        for shard in [batch[0] for batch in batches] + ([] if serial is None else [serial.shard]):
            self.enter(transaction, shard)
            if self._queued_releases:
                await self._send_releases_to(shard)
        txn, step = self._txn, self.next_step()  # one step for all calls, since they may be reordered
        calls: list[tuple[Shard, Call[GrantedEach | NextLocked]]] = [
            (shard, LockEach(txn, step, parts)) for shard, parts in batches
        ]
        if serial is not None:
            calls.append((serial.shard, LockNext(txn, step, serial.data)))
        try:
            responses = await ask_all(calls)
        except BaseException:
            self.abandoned, self._withdrawn_step = True, step
            for shard, parts in batches:
                self.withdraw(transaction, shard, [key for _, keys in parts for key in keys])
            raise
        for (shard, parts), response in zip(batches, responses, strict=False):
            if isinstance(response, GrantedEach):
                self._record_ahead(transaction, shard, parts, response)
        if serial is None or not isinstance(allocated := responses[-1], NextLocked):
            return None
        if allocated.keys:
            granted = GrantedEach(allocated.granted.lock_epoch, [allocated.granted.rows], ())
            self._record_ahead(transaction, serial.shard, [(PLAIN[LockStrength.UPDATE], list(allocated.keys))], granted)
        return allocated.value

    def _plan_calls(self, rows: Mapping[bytes, Wish]) -> list[tuple[Shard, list[Part]]]:
        """Divide the remote rows that have not been requested yet into calls."""
        by_shard: dict[Shard, dict[Wish, list[bytes]]] = {}
        for key, wish in rows.items():
            shard = self._coordinator.router.shard_of(key)
            if shard.local is None and not self.is_ahead(key):
                by_shard.setdefault(shard, {}).setdefault(wish, []).append(key)
        batches: list[tuple[Shard, list[Part]]] = []
        for shard, by_wish in by_shard.items():
            room = 0
            for wish, keys in by_wish.items():
                for first in range(0, len(keys), KEYS_A_CALL):
                    batch = keys[first : first + KEYS_A_CALL]
                    if len(batch) > room:
                        batches.append((shard, []))
                        room = KEYS_A_CALL
                    batches[-1][1].append((wish, batch))
                    room -= len(batch)
        return batches

    def _record_ahead(self, transaction: Transaction, shard: Shard, parts: list[Part], granted: GrantedEach) -> None:
        if shard.retired:
            return
        for (wish, keys), rows in zip(parts, granted.parts, strict=False):
            for key, row in zip(keys, rows, strict=True):
                present = None if row is None or row[1][1] is None else wish.present
                self._record_ahead_row(key, _Ahead(shard, wish.vacant if present is None else present, row))
                if row is not None and row[0]:
                    self.enter(transaction, shard, granted.lock_epoch)
        for key, strength, row in granted.named:
            self._record_ahead_row(key, _Ahead(shard, strength, row))

    def _record_ahead_row(self, key: bytes, ahead: _Ahead) -> None:
        """Record the leader's response for a row that was requested ahead.

        The same row can also be locked through an index entry or a sequence. The response with the stronger lock is
        kept.
        """
        if self._ahead is None:
            self._ahead = {}
        known = self._ahead.get(key)
        if known is None or known.newest is None or (ahead.newest is not None and ahead.strength >= known.strength):
            self._ahead[key] = ahead

    @property
    def has_ahead(self) -> bool:
        """Whether there are responses from `take_ahead` that are still valid."""
        return self._ahead is not None

    def is_ahead(self, key: bytes) -> bool:
        """Whether a row was requested ahead and its response has not been consumed yet."""
        return self._ahead is not None and key in self._ahead

    def is_in_use(self, key: bytes) -> bool:
        """Whether a key that was requested ahead has a row or is held by another transaction."""
        ahead = None if self._ahead is None else self._ahead.get(key)
        return ahead is not None and (ahead.newest is None or ahead.newest[1] is not None)

    def take_locked_ahead(self, key: bytes, strength: LockStrength) -> Entry | None:
        """Consume and return the version of a row that was locked ahead with this strength.

        The caller records the lock.
        """
        rows = self._ahead
        if rows is None or key not in rows or rows[key].newest is None or rows[key].strength is not strength:
            return None
        ahead = rows.pop(key)
        if ahead.newest is None or ahead.shard.retired:
            return None
        self.remember(key, strength, ahead.newest)
        return ahead.newest

    def take_conflict_ahead(self, key: bytes) -> Entry | None:
        """Consume and return the version of a conflicting row that ON CONFLICT read ahead without locking it."""
        rows = self._ahead
        return None if rows is None or key not in rows or rows[key].met is None else rows.pop(key).met

    def drop_ahead(self) -> None:
        """Release the locks that were taken ahead, unless they are kept for the following statements."""
        rows = self._ahead
        if rows is not None and not self.keeps_ahead:
            self._ahead = None
            for key, ahead in rows.items():
                if ahead.newest is not None and not ahead.shard.retired and not self._holds(key, ahead.strength):
                    self.restore(key)

    def end_series(self) -> None:
        """Release the locks that were taken ahead, including those kept for the following statements."""
        self.keeps_ahead = False
        self.drop_ahead()

    # ---- releasing -------------------------------------------------------------------------------

    def restore(self, key: bytes) -> None:
        """Downgrade or release the leader's lock on a row to match `held`.

        A remote leader is notified asynchronously.
        """
        held, shard = self.held.get(key), self._coordinator.router.shard_of(key)
        self.last_by_key = None
        if self._versions:
            self._versions.pop(key, None)
        if self._ahead:
            self._ahead.pop(key, None)
        if self.referenced:
            self.referenced.discard(key)
        if self.claims is not None and held is None:
            self.claims.discard(key)
        kept = None if held is None else held.strength
        if shard.local is not None and not self._queued_releases and shard.local.try_unlock(self._txn, key, kept):
            return
        if not self._queued_releases:
            self._queued_releases = {}
            self.returning = self._coordinator.tasks.spawn(self._send_releases_after(self.returning))
        self._queued_releases.setdefault(shard, []).append((key, kept))

    async def wait_for_releases(self) -> None:
        """Wait until the leaders have freed the released locks, so that none outlasts the client's response."""
        returning, self.returning = self.returning, None
        if returning is not None and not returning.done():
            await ended(returning, RELEASE_WAIT_SECONDS)

    async def _send_releases_after(self, earlier: asyncio.Task[None] | None) -> None:
        """Send the queued releases after the `earlier` task has ended.

        The order matters, because a leader rejects an `Unlock` that arrives after a later call of the transaction.
        """
        if earlier is not None and not earlier.done():
            await ended(earlier, RELEASE_WAIT_SECONDS)
        await self.returned()

    async def returned(self) -> None:
        """Send the queued releases. If a message fails, its locks are held until the transaction ends."""
        while self._queued_releases:
            await self._send_releases_to(next(iter(self._queued_releases)))

    async def _send_releases_to(self, shard: Shard) -> None:
        while self._queued_releases and shard in self._queued_releases:
            rows = self._queued_releases.pop(shard)
            if len(rows) > LOCKS_A_TURN:
                self._queued_releases[shard], rows = rows[LOCKS_A_TURN:], rows[:LOCKS_A_TURN]
            txn, step, withdrawn = self._txn, self.next_step(), self._withdrawn_step
            with suppress(DatabaseError):  # if the leader has changed, the new one never learned of these locks
                await shard.ask(Withdraw(txn, step, rows, withdrawn) if withdrawn else Unlock(txn, step, rows))

    def close(self) -> None:
        """Discard the queues and caches when the transaction ends. `Finish` releases all its locks."""
        self._queued_releases = self._ahead = self._versions = None


def prefetch_local(router: Router[Shard], keys: Sequence[bytes]) -> None:
    """Prefetch the newest versions of many keys, in the shards that this process leads."""
    by_shard: dict[Shard, list[bytes]] = {}
    for key in keys:
        by_shard.setdefault(router.shard_of(key), []).append(key)
    for shard, shard_keys in by_shard.items():
        if shard.local is not None:
            shard.local.prefetch(shard_keys)


def current_shards(router: Router[Shard], lock_epochs: dict[Shard, Timestamp]) -> dict[Shard, Timestamp]:
    """Map shard handles to the current handles for their keys, each with the oldest lock epoch that it overlaps."""
    found: dict[Shard, Timestamp] = {}
    for old, lock_epoch in lock_epochs.items():
        for shard, _, _ in router.shards_of(old.descriptor.span.start, old.descriptor.span.end):
            found[shard] = min(lock_epoch, found.get(shard, lock_epoch))
    return found
