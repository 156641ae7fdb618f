"""Advisory locks: locks on numbers, that a session holds until it gives them back, or its transaction until it ends.

They are a lock table of the leader term whose holders are sessions, so that what a session holds never stands in its
own way, whoever of the two holds it. A session's locks are counted, and survive rollbacks; a transaction's are not, and
those taken since a savepoint are rolled back with it. Waiting is that of row locks: one graph finds deadlocks over both
and tables. A lock is granted under the lease of the leading node, so that no younger leader term has granted it
before. A session that goes on at the next leader claims its locks there (`claims`).

Source: PostgreSQL 15, chapter 13.3.5; src/backend/utils/adt/lockfuncs.c.
"""

from __future__ import annotations

import struct
from collections import Counter
from collections.abc import Iterable
from itertools import islice
from typing import Final, NamedTuple

from shardforge.errors import QueryError
from shardforge.ids import TxnId
from shardforge.scheduler.yielding import ROWS, each, run_preemptible, yield_now
from shardforge.sql.session.process import AdvisoryHold
from shardforge.sql.session.state import SessionState
from shardforge.txn.locks import LockStrength, LockTable

LOCKS_MAX: Final = 1_000_000
"""The most numbers that may be locked in a leader term."""
FORFEIT_PAUSE_SECONDS: Final = 0.5

_STRENGTHS: Final = {True: LockStrength.SHARE, False: LockStrength.UPDATE}
"""The strength of a lock, by whether it is shared."""


class Tag(NamedTuple):
    """The identity of a lock, as pg_locks has it."""

    database: int
    classid: int
    objid: int
    objsubid: int

    def packed(self) -> bytes:
        """The key in the lock table."""
        return _PACK(*self)

    @staticmethod
    def unpack(key: bytes) -> Tag:
        """The tag of a key."""
        return Tag(*_UNPACK(key))


_PACK: Final = struct.Struct(">IIIB").pack
_UNPACK: Final = struct.Struct(">IIIB").unpack


class SessionLocks:
    """The advisory locks of one session."""

    def __init__(self, session: SessionState) -> None:
        self._session = session
        self._number = TxnId(-session.process_id)
        self._held = session.advisory_holds
        self.transactional: list[tuple[bytes, bool]] = []
        """The transaction's locks, as (key, shared), in the order in which it was taken."""
        self.journal: list[tuple[bytes, bool, int]] = []
        """How the session's own counts have changed in this transaction, as (key, shared, by how much)."""

    @property
    def _table(self) -> LockTable:
        return self._session.instance.advisory

    def _key(self, number: tuple[int, int, int]) -> bytes:
        return Tag(self._session.catalog.database.id, *number).packed()

    def counted(self, limit: int) -> tuple[tuple[bytes, int, int], ...]:
        """Up to `limit` of the session's locks: the key, how often it is held exclusively, and how often shared."""
        counts = ((key, holds.counts[False], holds.counts[True]) for key, holds in self._held.items())
        return tuple(islice((lock for lock in counts if lock[1] or lock[2]), limit))

    # ---- taking ----------------------------------------------------------------------------------

    def try_acquire(self, number: tuple[int, int, int], *, shared: bool, transactional: bool) -> bool:
        """Take a lock, if that needs no waiting. `number`: classid, objid, objsubid. Raises: 53200."""
        key = self._key(number)
        if len(self._table) >= LOCKS_MAX and key not in self._held:
            raise QueryError("out of shared memory", "53200", detail="Too many advisory locks are held.")
        if not self._table.acquire(key, self._number, _STRENGTHS[shared]):
            return False
        self._note(key, shared=shared, transactional=transactional)
        return True

    async def acquire(self, number: tuple[int, int, int], *, shared: bool, transactional: bool) -> None:
        """Take a lock. Raises: 53200; 40P01, 55P03 as row locks do; 57P03 when another node may grant it too."""
        if self.try_acquire(number, shared=shared, transactional=transactional):
            return
        key, table, session = self._key(number), self._table, self._session
        waits = session.instance.store.coordinator.waits
        waits.sessions[self._number] = self._transaction
        before = table.holds(key, self._number)
        try:
            await waits.wait(
                table,
                key,
                session.transaction().id,
                _STRENGTHS[shared],
                session.settings.lock_timeout_ms,
                self._number,
            )
        except BaseException:
            # Granted in the same pass of the loop in which the wait was given up: nobody else would release it.
            self._set_back(key, before)
            raise
        self._note(key, shared=shared, transactional=transactional)
        await session.instance.store.coordinator.wait_serving()

    def restore(self, locks: Iterable[tuple[bytes, int, int]]) -> None:
        """Take what `counted` gave in an earlier leader term, but for what another session has claimed."""
        for key, exclusive, shared in locks:
            if self._table.acquire(key, self._number, _STRENGTHS[not exclusive]):
                self._note(key, shared=False, transactional=False)
                self._held[key].counts = {False: exclusive, True: shared}

    def _transaction(self) -> TxnId | None:
        transaction = self._session.open_transaction
        return None if transaction is None else transaction.id

    def _note(self, key: bytes, *, shared: bool, transactional: bool) -> None:
        holds = self._held.get(key)
        if holds is None:
            holds = self._held[key] = AdvisoryHold()
            self._session.instance.store.coordinator.waits.sessions[self._number] = self._transaction
        if not transactional:
            holds.counts[shared] += 1
            self.journal.append((key, shared, 1))
        elif shared not in holds.transactional:
            holds.transactional.add(shared)
            self.transactional.append((key, shared))

    # ---- giving back -----------------------------------------------------------------------------

    def release(self, number: tuple[int, int, int], *, shared: bool) -> bool:
        """Give back a lock of the session once; False, with a warning, when it has none."""
        key = self._key(number)
        holds = self._held.get(key)
        if holds is None or not holds.counts[shared]:
            mode = "ShareLock" if shared else "ExclusiveLock"
            self._session.notice("WARNING", "01000", f"you don't own a lock of type {mode}")
            return False
        holds.counts[shared] -= 1
        self.journal.append((key, shared, -1))
        self._relax(key, holds)
        return True

    def take_back(self, first: int, last: int) -> None:
        """Give back what a part of the journal took: the statement that took it has been run again."""
        taken: Counter[tuple[bytes, bool]] = Counter()
        for key, shared, change in self.journal[first:last]:
            taken[key, shared] += change
        del self.journal[first:last]
        for (key, shared), count in taken.items():
            holds = self._held.get(key)
            if count > 0 and holds is not None:
                holds.counts[shared] = max(holds.counts[shared] - count, 0)
                self._relax(key, holds)

    def release_all(self) -> None:
        """Give back all locks of the session; its transaction keeps its own."""
        for key in each(list(self._held)):
            holds = self._held[key]
            holds.counts = {True: 0, False: 0}
            self._relax(key, holds)

    def mark(self) -> int:
        """Where a savepoint is."""
        return len(self.transactional)

    async def rollback_to(self, mark: int) -> None:
        """Give back what the transaction has taken since a savepoint; 0: all. No cancellation keeps any of it."""
        try:
            while len(self.transactional) > mark + ROWS:
                self._give_back(len(self.transactional) - ROWS)
                await yield_now()
        finally:
            self._give_back(mark)

    def _give_back(self, mark: int) -> None:
        while len(self.transactional) > mark:
            key, shared = self.transactional.pop()
            holds = self._held[key]
            holds.transactional.discard(shared)
            self._relax(key, holds)

    async def leave(self) -> None:
        """The session ends, after its transaction. Its locks stay where its client may claim them."""
        session, instance = self._session, self._session.instance
        if not self._held or (session.gateway is None and not instance.claims.ended):
            await self._close()
        elif not instance.claims.ended:
            instance.spawn(self._forfeit())

    async def _forfeit(self) -> None:
        instance = self._session.instance
        while not await instance.claims.forfeit(self._session.process_id):
            await instance.clock.sleep(FORFEIT_PAUSE_SECONDS)
        await self._close()

    async def _close(self) -> None:
        try:
            await run_preemptible(self.release_all)
        finally:  # a cancellation keeps none
            self.release_all()
            self._session.instance.store.coordinator.waits.sessions.pop(self._number, None)

    def _relax(self, key: bytes, holds: AdvisoryHold) -> None:
        """Hold in the table what is still held."""
        if holds.holds(shared=False):
            return
        if holds.holds(shared=True):
            self._set_back(key, LockStrength.SHARE)
            return
        del self._held[key]
        self._set_back(key, None)

    def _set_back(self, key: bytes, strength: LockStrength | None) -> None:
        if strength is None:
            self._table.release(key, self._number)
        else:
            self._table.downgrade(key, self._number, strength)
