"""Guards and claims: how transactions learn of each other's uncommitted values (docs/internals/transactions.md).

A *guard* is a key that stands for a group of rows which may conflict. A writer shares the guard, and locks a *claim*
for each value that it adds. The same call lists the claims of the guard's other holders. So of two writers, the later
one sees the earlier one's value, and can wait for its claim as for a row.
Where claims would be too many, or the cluster's version lacks them, a writer holds the guard exclusively instead.

Invariant: whoever holds a claim also holds its guard.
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
from shardforge.txn.locking import holds, note_lock, set_back
from shardforge.txn.row_locks import KEYS_A_CALL
from shardforge.txn.rows import HeldLock, WaitPolicy
from shardforge.txn.transaction import Transaction

CLAIMS_MAX: Final = limits.declare(__name__, "CLAIMS_MAX", 4096, small=8)
"""A transaction with this many claims takes further guards exclusively, because claims cannot be escalated."""
CLAIMS_A_GUARD: Final = limits.declare(__name__, "CLAIMS_A_GUARD", 256, small=2)
"""A wildcard stands for a transaction's further values under one guard. Each rival would have to compare them all."""
VALUE_BYTES_MAX: Final = 1024
"""A wildcard stands for a larger value."""

type Claim = tuple[bytes, bytes]
"""A guard, and the key of a claim under it."""


class Claims:
    """The locks for one check of new values. `take` is followed by `keep` or `give_back`."""

    def __init__(self, transaction: Transaction) -> None:
        if transaction.row_locks.claims is None:
            transaction.row_locks.claims = ClaimIndex()
        self._transaction = transaction
        self._held = transaction.row_locks.claims
        self._new: dict[bytes, list[bytes]] = {}
        """The keys of the new claims under each guard, in the order of their values."""
        self._exclusive: dict[bytes, HeldLock | None] = {}
        """The guards that are taken exclusively, each with its lock before that."""
        self.are_exact = True
        """Whether each value has a claim of its own, so that some of them can be given back."""
        self.rivals: dict[bytes, Sequence[bytes]] = {}
        """The others' claims under each guard that is held. Any other guard has to be waited for."""

    async def take(self, wanted: Mapping[bytes, Sequence[bytes]]) -> None:
        """Cover all values under these guards. It waits only for the guards that it takes exclusively."""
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

    async def take_exact(self, wanted: Mapping[bytes, Sequence[bytes]]) -> None:
        """Cover the values of those guards that need neither a wildcard nor an exclusive lock. It waits for nobody."""
        self._plan_exact(wanted)
        await self._lock_planned()

    def _plan_exact(self, wanted: Mapping[bytes, Sequence[bytes]]) -> None:
        few = {guard: values for guard, values in each(wanted.items()) if len(values) <= CLAIMS_A_GUARD}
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
        own = self._held.under(guard)
        return bool(own) and claimed_value(own[-1]) == ANY_VALUE

    def _may_share(self, guard: bytes) -> bool:
        """Whether claims are of use under a guard. Its leader would miss those that lie in another shard."""
        coordinator = self._transaction.coordinator
        is_cut = coordinator.router.shard_of(guard).descriptor.span.end.startswith(guard)
        return not is_cut and not holds(self._transaction, guard, LockStrength.UPDATE)

    async def _lock_planned(self) -> None:
        """Ask the shards in the order of their keys, so that of two writers one is usually the first in all."""
        left = sorted(self._new)
        while left:
            await _flush(self._transaction)
            shard = self._transaction.coordinator.router.shard_of(left[0])
            guards = [guard for guard in left[:KEYS_A_CALL] if guard in shard.descriptor.span]
            if await self._lock_in(shard, guards):
                del left[: len(guards)]

    async def _lock_in(self, shard: Shard, guards: Sequence[bytes]) -> bool:
        """Make one call. False: the next leader has to be asked (rule R6)."""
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
                note_lock(transaction, guard, LockStrength.KEY_SHARE, ABSENT)
                for key in keys:
                    note_lock(transaction, key, LockStrength.UPDATE, ABSENT)
                    self._held.add(key)
        return True

    def keep(self) -> None:
        """Keep all locks until the transaction ends, and write the exclusive guards.

        Only the lock on a written key can be escalated. A deletion serves that purpose, and leaves nothing behind.
        """
        for guard in each(self._exclusive):
            self._transaction.delete(guard)

    def beyond(self, counts: Mapping[bytes, int]) -> list[Claim]:
        """The new claims, without those of the first values of each guard. `counts` says how many these are."""
        return [(guard, key) for guard, keys in each(self._new.items()) for key in keys[counts.get(guard, 0) :]]

    async def give_back(self, kept: Mapping[bytes, int]) -> None:
        """Give the locks back. `kept` says how many of the first values of a guard stay, if the claims `are_exact`."""
        transaction = self._transaction
        release(transaction, self.beyond(kept))
        for guard, before in each(self._exclusive.items()):
            if guard in transaction.locks:  # else it was escalated
                set_back(transaction, guard, before)
        await _flush(transaction)


def release(transaction: Transaction, claims: Sequence[Claim]) -> None:
    """Give back those of the claims that are held, and each shared guard with its last claim."""
    held = transaction.row_locks.claims
    assert held is not None, "`Claims` has made them"
    for guard, key in each(claims):
        set_back(transaction, key, None)
        if not held.under(guard) and not holds(transaction, guard, LockStrength.UPDATE):
            set_back(transaction, guard, None)


async def wait_for(transaction: Transaction, key: bytes) -> None:
    """Wait until no other transaction holds a claim, a guard or an entry exclusively. Raises 40P01 and 55P03."""
    await _flush(transaction)
    await transaction.row_locks.take(transaction, key, LockStrength.KEY_SHARE, LockWaitPolicy.ALWAYS)
    transaction.row_locks.restore(key)
    await _flush(transaction)


async def is_staying(transaction: Transaction, entry: bytes) -> bool:
    """Whether a committed entry is still there, and no other transaction has removed it."""
    locks = transaction.row_locks
    granted, newest = await locks.take(transaction, entry, LockStrength.KEY_SHARE, LockWaitPolicy.NEVER)
    if granted:
        locks.restore(entry)
    return granted and newest[1] is not None


async def _flush(transaction: Transaction) -> None:
    """Let the leaders free what was given back. They would refuse that once a later call has overtaken it."""
    await transaction.row_locks.returned()
    await transaction.row_locks.wait_until_freed()
