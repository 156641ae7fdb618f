"""A transaction's locks at the leaders of its shards: taking them, giving them back, and knowing where they are.

Many rows of remote shards are locked in one round trip, *ahead* of their turn. They go back before the transaction
waits for another row, or two statements that lock the same rows in the same order could deadlock.
The versions of locked rows are remembered, so that asking for such a row again takes no call.
Invariant: a lock is noted only while its handle is not retired, so a reclaim hears of all that count (rule R6).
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

FREED_SECONDS: Final = 0.2
"""How long a client waits for a leader to free a few locks. The call goes on afterwards."""
KEYS_A_CALL: Final = limits.declare(__name__, "KEYS_A_CALL", 256, small=3)
"""The newest versions of this many keys are read together, in a millisecond or two."""
VERSIONS_BYTES_MAX: Final = limits.declare(__name__, "VERSIONS_BYTES_MAX", 512 * 1024, small=400)
"""A transaction forgets the versions of its locked rows when they take more memory than this."""
_VERSION_OVERHEAD: Final = 120

type Part = tuple[Wish, list[bytes]]
type Returned = list[tuple[bytes, LockStrength | None]]
type SpanKind = tuple[LockStrength, bool]
"""The first two fields of a `SpanLock`."""


class Serial(NamedTuple):
    """A primary key that a sequence gives: the shard where its new rows go, and its description for `LockNext`."""

    shard: Shard
    data: bytes


class _Ahead:
    """A leader's answer for a row that was asked for before its turn."""

    def __init__(self, shard: Shard, strength: LockStrength, row: Offered) -> None:
        self.shard = shard
        self.strength = strength
        self.newest: Entry | None = row[1] if row is not None and row[0] else None
        """The version of a row that is locked."""
        self.met: Entry | None = row[1] if row is not None and not row[0] and row[1][1] is not None else None
        """The version of a row that a proposal has only read."""
        self.is_known = row is not None
        self.refused = row is not None and not row[0] and self.met is None
        """Whether another transaction holds it."""


class RowLocks:
    """The row locks of one transaction, and the shards that have granted them."""

    def __init__(self, coordinator: Coordinator, txn: TxnId) -> None:
        self.held: KeyTable[HeldLock] = KeyTable()
        self.spans: dict[SpanKind, KeySpans] | None = None
        """They hold the rows that `held` has forgotten (`escalation`)."""
        self.claims: ClaimIndex | None = None
        """The claims among `held`. It is None until the transaction needs a guard (`claims`)."""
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
        self.keeps_ahead = False
        """Whether the rows that are locked ahead outlast the statement, because the next statements need them."""
        self._withdrawn = 0
        """The step of the last `LockEach` that was given up."""
        self.ahead_max = LOCKS_A_TURN
        """It asks for fewer rows ahead once it has had to give some back."""
        self.referenced: set[bytes] | None = None
        """Some of the keys in `held` that have a committed row, which nobody else can delete."""
        self._returned: dict[Shard, Returned] | None = None
        """What is to be given back."""
        self.returning: asyncio.Task[None] | None = None
        """The task that sends it."""
        self._versions: dict[bytes, Entry] | None = None
        """The newest versions of rows that calls have locked so strongly that nobody else can change them."""
        self._versions_bytes = 0
        self.last_record: HeldLock | None = None
        """The value that was last put into `held`. Rows with the same strength and version share it, to save memory."""
        self.last_by_key: tuple[bytes, HeldLock | None] | None = None
        """The row that a change by key has locked last, and its lock before that.

        A fast path that declines leaves its lock to the operator, which may have to give it back.
        """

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
                self.end_series()
            elif ahead is not None and ahead.refused and ahead.strength <= strength:
                return False, ABSENT
            elif ahead is not None and not ahead.is_known:
                # The commit that hid this row may have hidden many. They are asked for together again after it.
                self.ahead_max = KEYS_A_CALL
                self._ahead = {other: one for other, one in self._ahead.items() if one.is_known}
        if self.returning is not None and wait is not LockWaitPolicy.NEVER:
            await self.wait_until_freed()  # a lock on its way back would look like a part of a deadlock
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
            self.remember(key, strength, row[1])
        return row

    def remember(self, key: bytes, strength: LockStrength, newest: Entry) -> None:
        """Keep the version of a row that a call has locked, unless others can still change it."""
        if strength is not LockStrength.KEY_SHARE:
            size = _VERSION_OVERHEAD + len(newest[1] or b"")
            self._versions_bytes += size
            if self._versions is None or self._versions_bytes > VERSIONS_BYTES_MAX:
                self._versions, self._versions_bytes = {}, size
            self._versions[key] = newest

    def remembered(self, key: bytes) -> Entry | None:
        """The newest committed version of a row that a call has locked, if it is still remembered."""
        return None if self._versions is None else self._versions.get(key)

    def withdraw(self, transaction: Transaction, shard: Shard, keys: Sequence[bytes]) -> None:
        """A call has failed or was cancelled. The leader may have granted it all the same."""
        transaction.waits_at = NodeId(0)
        self.abandoned |= shard.local is None
        for key in keys:
            self.restore(key)

    # ---- ahead of their turn ---------------------------------------------------------------------

    async def take_ahead(
        self, transaction: Transaction, rows: Mapping[bytes, Wish], serial: Serial | None = None
    ) -> int | None:
        """Lock those of the rows that remote leaders give at once, in one round trip. `drop_ahead` has to follow.

        Rows that entries name in other shards take a second round trip.
        With `serial` it also locks the key of a sequence's next value, and returns that value if it got one.
        """
        value = await self._ask_ahead(transaction, rows, serial)
        named: dict[bytes, Wish] = {}
        for key, wish in rows.items():
            if wish.named is not None and self._ahead is not None and key in self._ahead:
                entry = self._ahead[key].newest
                if entry is not None and entry[1] is not None and not self._holds(entry[1], wish.named):
                    named[entry[1]] = PLAIN[wish.named]
        if named:
            await self._ask_ahead(transaction, named, None)
        return value

    def _holds(self, key: bytes, strength: LockStrength) -> bool:
        held = self.held.get(key)
        return held is not None and held.strength >= strength

    async def _ask_ahead(
        self, transaction: Transaction, rows: Mapping[bytes, Wish], serial: Serial | None
    ) -> int | None:
        """One round trip of `take_ahead`."""
        portions = self._portions(rows)
        for shard in [portion[0] for portion in portions] + ([] if serial is None else [serial.shard]):
            self.enter(transaction, shard)
            if self._returned:
                await self._return_to(shard)
        txn, step = self._txn, self.next_step()  # one step for all calls, since they may overtake each other
        calls: list[tuple[Shard, Call[GrantedEach | NextLocked]]] = [
            (shard, LockEach(txn, step, parts)) for shard, parts in portions
        ]
        if serial is not None:
            calls.append((serial.shard, LockNext(txn, step, serial.data)))
        try:
            answers = await ask_all(calls)
        except BaseException:
            self.abandoned, self._withdrawn = True, step
            for shard, parts in portions:
                self.withdraw(transaction, shard, [key for _, keys in parts for key in keys])
            raise
        for (shard, parts), answer in zip(portions, answers, strict=False):
            if isinstance(answer, GrantedEach):
                self._note_ahead(transaction, shard, parts, answer)
        if serial is None or not isinstance(allocated := answers[-1], NextLocked):
            return None
        if allocated.keys:
            granted = GrantedEach(allocated.granted.lock_epoch, [allocated.granted.rows], ())
            self._note_ahead(transaction, serial.shard, [(PLAIN[LockStrength.UPDATE], list(allocated.keys))], granted)
        return allocated.value

    def _portions(self, rows: Mapping[bytes, Wish]) -> list[tuple[Shard, list[Part]]]:
        """The remote rows that were not asked for yet, divided into calls."""
        wanted: dict[Shard, dict[Wish, list[bytes]]] = {}
        for key, wish in rows.items():
            shard = self._coordinator.router.shard_of(key)
            if shard.local is None and not self.is_ahead(key):
                wanted.setdefault(shard, {}).setdefault(wish, []).append(key)
        portions: list[tuple[Shard, list[Part]]] = []
        for shard, by_wish in wanted.items():
            room = 0
            for wish, keys in by_wish.items():
                for first in range(0, len(keys), KEYS_A_CALL):
                    some = keys[first : first + KEYS_A_CALL]
                    if len(some) > room:
                        portions.append((shard, []))
                        room = KEYS_A_CALL
                    portions[-1][1].append((wish, some))
                    room -= len(some)
        return portions

    def _note_ahead(self, transaction: Transaction, shard: Shard, parts: list[Part], granted: GrantedEach) -> None:
        if shard.retired:
            return
        for (wish, keys), rows in zip(parts, granted.parts, strict=False):
            for key, row in zip(keys, rows, strict=True):
                present = None if row is None or row[1][1] is None else wish.present
                self._note_row(key, _Ahead(shard, wish.vacant if present is None else present, row))
                if row is not None and row[0]:
                    self.enter(transaction, shard, granted.lock_epoch)
        for key, strength, row in granted.named:
            self._note_row(key, _Ahead(shard, strength, row))

    def _note_row(self, key: bytes, ahead: _Ahead) -> None:
        """A row may come twice, as a named one or with a sequence's value. The leader holds the stronger lock then."""
        if self._ahead is None:
            self._ahead = {}
        known = self._ahead.get(key)
        if known is None or known.newest is None or (ahead.newest is not None and ahead.strength >= known.strength):
            self._ahead[key] = ahead

    @property
    def has_ahead(self) -> bool:
        """Whether the answers of `take_ahead` still count."""
        return self._ahead is not None

    def is_ahead(self, key: bytes) -> bool:
        """Whether a row was asked for, and its turn has not come."""
        return self._ahead is not None and key in self._ahead

    def is_in_use(self, key: bytes) -> bool:
        """Whether a key that was asked for ahead has a row, or another holder."""
        ahead = None if self._ahead is None else self._ahead.get(key)
        return ahead is not None and (ahead.newest is None or ahead.newest[1] is not None)

    def from_ahead(self, key: bytes, strength: LockStrength) -> Entry | None:
        """The version of a row that is locked ahead with this strength. The caller notes it now."""
        rows = self._ahead
        if rows is None or key not in rows or rows[key].newest is None or rows[key].strength is not strength:
            return None
        ahead = rows.pop(key)
        if ahead.newest is None or ahead.shard.retired:
            return None
        self.remember(key, strength, ahead.newest)
        return ahead.newest

    def met_ahead(self, key: bytes) -> Entry | None:
        """The version of a row that a proposal has met and not locked. It is given only once."""
        rows = self._ahead
        return None if rows is None or key not in rows or rows[key].met is None else rows.pop(key).met

    def drop_ahead(self) -> None:
        """Give back what is locked ahead, unless it is kept for the next statements."""
        rows = self._ahead
        if rows is not None and not self.keeps_ahead:
            self._ahead = None
            for key, ahead in rows.items():
                if ahead.newest is not None and not ahead.shard.retired and not self._holds(key, ahead.strength):
                    self.restore(key)

    def end_series(self) -> None:
        """Give back what is locked ahead, also for the next statements."""
        self.keeps_ahead = False
        self.drop_ahead()

    # ---- giving back -----------------------------------------------------------------------------

    def restore(self, key: bytes) -> None:
        """Have the leader hold a row no stronger than `held` says. A remote one hears of that in a moment."""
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
        if shard.local is not None and not self._returned and shard.local.try_unlock(self._txn, key, kept):
            return
        if not self._returned:
            self._returned = {}
            self.returning = self._coordinator.tasks.spawn(self._return_after(self.returning))
        self._returned.setdefault(shard, []).append((key, kept))

    async def wait_until_freed(self) -> None:
        """Wait until what was given back is free, so that others do not meet it after the client's answer."""
        returning, self.returning = self.returning, None
        if returning is not None and not returning.done():
            await ended(returning, FREED_SECONDS)

    async def _return_after(self, earlier: asyncio.Task[None] | None) -> None:
        """Let an earlier `Unlock` arrive first. The leader would refuse it if a later one had overtaken it."""
        if earlier is not None and not earlier.done():
            await ended(earlier, FREED_SECONDS)
        await self.returned()

    async def returned(self) -> None:
        """Send what is to be given back. A lock whose message fails stays until the transaction ends."""
        while self._returned:
            await self._return_to(next(iter(self._returned)))

    async def _return_to(self, shard: Shard) -> None:
        while self._returned and shard in self._returned:
            rows = self._returned.pop(shard)
            if len(rows) > LOCKS_A_TURN:
                self._returned[shard], rows = rows[LOCKS_A_TURN:], rows[:LOCKS_A_TURN]
            txn, step, withdrawn = self._txn, self.next_step(), self._withdrawn
            with suppress(DatabaseError):  # a later leader has not been told of them anyway
                await shard.ask(Withdraw(txn, step, rows, withdrawn) if withdrawn else Unlock(txn, step, rows))

    def close(self) -> None:
        """The transaction is over, and `Finish` gives everything back."""
        self._returned = self._ahead = self._versions = None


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
