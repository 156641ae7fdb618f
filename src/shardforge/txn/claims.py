"""Lets transactions detect conflicts between their uncommitted values (docs/internals/transactions.md).

Under an exclusion constraint or a deferrable key, two conflicting rows need not have a key in common, so row locks miss
the conflict. An example is two overlapping bookings of one room. Two more kinds of lock detect it. A *guard* is a key
that represents a group of rows that could conflict (the room). A *claim* is a key, prefixed by its guard, that encodes
one new value (the booked period).

A writer takes a shared lock on the guard and an exclusive lock on a claim for each value that it adds. The same call
returns the claims of the guard's other holders. The later of two writers therefore sees the earlier one's value, and
can wait for that claim as it would for a row lock.

A writer that would need too many claims takes a *wildcard claim*, which represents every value, or locks the guard
exclusively.

Invariant: a transaction that holds a claim also holds its guard.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from shardforge import limits
from shardforge.scheduler.yielding import each
from shardforge.shard.calls.locks import LockClaims, LockWaitPolicy
from shardforge.shard.calls.messages import MovedError
from shardforge.shard.client.client import Shard
from shardforge.shard.locks.claims import ANY_VALUE, ClaimIndex, claim_key, claimed_value
from shardforge.shard.locks.locks import LockStrength
from shardforge.storage.newest_cache import ABSENT
from shardforge.txn.locking import holds, record_lock, set_back
from shardforge.txn.row_locks import KEYS_A_CALL
from shardforge.txn.rows import HeldLock, WaitPolicy
from shardforge.txn.transaction import Transaction

CLAIMS_MAX: Final = limits.declare(__name__, "CLAIMS_MAX", 4096, small=8)
"""Maximum claims of one transaction, since claims cannot be escalated. It locks any further guards exclusively."""
CLAIMS_A_GUARD: Final = limits.declare(__name__, "CLAIMS_A_GUARD", 256, small=2)
"""Maximum claims of one transaction under one guard, since every other writer must compare them all.

A wildcard claim covers any further values.
"""
VALUE_BYTES_MAX: Final = 1024
"""Larger values are covered by a wildcard claim."""

type Claim = tuple[bytes, bytes]
"""A guard and the key of one claim under it."""


class Claims:
    """The locks for one constraint check of new values. Call `take`, and then either `keep` or `give_back`."""

    def __init__(self, transaction: Transaction) -> None:
        if transaction.row_locks.claims is None:
            transaction.row_locks.claims = ClaimIndex()
        self._transaction = transaction
        self._held = transaction.row_locks.claims
        self._new: dict[bytes, list[bytes]] = {}
        """The keys of the new claims under each guard, in the order of their values."""
        self._exclusive: dict[bytes, HeldLock | None] = {}
        """The guards that are locked exclusively, each with the lock that the transaction held on it before."""
        self.are_exact = True
        """Whether each value has its own claim, so that a subset of the claims can be released."""
        self.rivals: dict[bytes, Sequence[bytes]] = {}
        """Other transactions' claims under each acquired guard.

        The caller must wait for any guard that is missing here.
        """

    async def take(self, wanted: Mapping[bytes, Sequence[bytes]]) -> None:
        """Acquire locks that cover all the values under these guards.

        Waits only for guards that it locks exclusively.
        """
        transaction = self._transaction
        self._plan_exact(wanted)
        self.are_exact = len(self._new) == len(wanted)
        has_room = self._held.count + len(wanted) <= CLAIMS_MAX
        for guard in each(sorted(wanted.keys() - self._new.keys())):
            if (has_room or self._held.under(guard)) and self._may_share(guard):
                self._plan(guard, [] if self._has_wildcard(guard) else [ANY_VALUE])
            else:
                self._exclusive[guard], self.rivals[guard] = transaction.locks.get(guard), ()
        if self._exclusive:
            with transaction.as_of_now():
                await transaction.lock(list(self._exclusive), LockStrength.UPDATE, WaitPolicy.BLOCK)
        await self._lock_planned()

    async def take_exact(self, values_by_guard: Mapping[bytes, Sequence[bytes]]) -> None:
        """Acquire claims only under the guards that need neither a wildcard nor an exclusive lock.

        Never waits for a lock.
        """
        self._plan_exact(values_by_guard)
        await self._lock_planned()

    def _plan_exact(self, values_by_guard: Mapping[bytes, Sequence[bytes]]) -> None:
        few = {guard: values for guard, values in each(values_by_guard.items()) if len(values) <= CLAIMS_A_GUARD}
        if self._held.count + sum(map(len, few.values())) > CLAIMS_MAX:
            return
        for guard, values in each(few.items()):
            count, size = len(self._held.under(guard)) + len(values), max(map(len, values))
            fits = count <= CLAIMS_A_GUARD and size <= VALUE_BYTES_MAX
            if fits and self._may_share(guard) and not self._has_wildcard(guard):
                self._plan(guard, values)

    def _plan(self, guard: bytes, values: Iterable[bytes]) -> None:
        txn, locks = self._transaction.id, self._transaction.row_locks
        self._new[guard] = [claim_key(guard, value, txn, locks.next_step()) for value in values]

    def _has_wildcard(self, guard: bytes) -> bool:
        claims = self._held.under(guard)
        return bool(claims) and claimed_value(claims[-1]) == ANY_VALUE

    def _may_share(self, guard: bytes) -> bool:
        """Whether the guard can be locked in shared mode, with claims under it.

        It cannot if it is already locked exclusively, or if a shard boundary falls among its claims, because the
        guard's leader would then miss some of them.
        """
        coordinator = self._transaction.coordinator
        crosses_shards = coordinator.router.shard_of(guard).descriptor.span.end.startswith(guard)
        return not crosses_shards and not holds(self._transaction, guard, LockStrength.UPDATE)

    async def _lock_planned(self) -> None:
        """Lock the planned claims in key order, so that of two writers the same one usually reaches every
        shard first.
        """
        remaining = sorted(self._new)
        while remaining:
            await _flush(self._transaction)
            shard = self._transaction.coordinator.router.shard_of(remaining[0])
            guards = [guard for guard in remaining[:KEYS_A_CALL] if guard in shard.descriptor.span]
            if await self._lock_in(shard, guards):
                del remaining[: len(guards)]

    async def _lock_in(self, shard: Shard, guards: Sequence[bytes]) -> bool:
        """Lock the guards of one shard in one call.

        Return False if the caller must retry at the next leader (rule R6).
        """
        transaction, locks = self._transaction, self._transaction.row_locks
        wanted = [(guard, self._new[guard]) for guard in guards]
        locks.enter(transaction, shard)
        try:
            answer = await shard.ask(LockClaims(transaction.id, locks.next_step(), wanted))
        except MovedError:
            return False
        except BaseException:
            locks.withdraw(transaction, shard, [key for guard, keys in wanted for key in (*keys, guard)])
            raise
        if shard.retired:
            return False
        for (guard, keys), rivals in zip(wanted, answer.rivals, strict=True):
            if rivals is not None:
                locks.enter(transaction, shard, answer.lock_epoch)
                self.rivals[guard] = rivals
                record_lock(transaction, guard, LockStrength.KEY_SHARE, ABSENT)
                for key in keys:
                    record_lock(transaction, key, LockStrength.UPDATE, ABSENT)
                    self._held.add(key)
        return True

    def keep(self) -> None:
        """Keep all locks until the transaction ends, and write a deletion to each exclusively locked guard.

        Only a lock on a written key can be escalated. A deletion counts as a write but leaves no data behind.
        """
        for guard in each(self._exclusive):
            self._transaction.delete(guard)

    def beyond(self, counts: Mapping[bytes, int]) -> list[Claim]:
        """Return the new claims, omitting the first `counts[guard]` claims of each guard."""
        return [(guard, key) for guard, keys in each(self._new.items()) for key in keys[counts.get(guard, 0) :]]

    async def give_back(self, kept: Mapping[bytes, int]) -> None:
        """Release the locks. If `are_exact` is set, the claims of the first `kept[guard]` values are kept."""
        transaction = self._transaction
        release(transaction, self.beyond(kept))
        for guard, before in each(self._exclusive.items()):
            if guard in transaction.locks:  # otherwise the lock was escalated
                set_back(transaction, guard, before)
        await _flush(transaction)


def release(transaction: Transaction, claims: Sequence[Claim]) -> None:
    """Release those of the claims that are held. A shared guard is released with its last claim."""
    held = transaction.row_locks.claims
    assert held is not None, "`Claims` has made them"
    for guard, key in each(claims):
        set_back(transaction, key, None)
        if not held.under(guard) and not holds(transaction, guard, LockStrength.UPDATE):
            set_back(transaction, guard, None)


async def wait_for(transaction: Transaction, key: bytes) -> None:
    """Wait until no other transaction has an exclusive lock on a claim, guard or index entry.

    Raises 40P01 and 55P03.
    """
    await _flush(transaction)
    await transaction.row_locks.take(transaction, key, LockStrength.KEY_SHARE, LockWaitPolicy.ALWAYS)
    transaction.row_locks.restore(key)
    await _flush(transaction)


async def entry_persists(transaction: Transaction, entry: bytes) -> bool:
    """Whether a committed index entry still exists and no other transaction is removing it."""
    locks = transaction.row_locks
    granted, newest = await locks.take(transaction, entry, LockStrength.KEY_SHARE, LockWaitPolicy.NEVER)
    if granted:
        locks.restore(entry)
    return granted and newest[1] is not None


async def _flush(transaction: Transaction) -> None:
    """Send the queued lock releases, and wait until the leaders have freed those locks.

    A leader would reject a release that arrived after a later call of the same transaction.
    """
    await transaction.row_locks.returned()
    await transaction.row_locks.wait_for_releases()
