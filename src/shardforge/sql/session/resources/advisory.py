"""Advisory locks: locks on numbers, that a session holds until it gives them back, or its transaction until it ends.

The controller's lock table (`cluster.advisory_table`) knows only sessions as holders, so what a session holds never
stands in its own way, whoever of the two holds it. A session's locks are counted, and survive rollbacks; a
transaction's are not, and those taken since a savepoint are rolled back with it.

Source: PostgreSQL 15, chapter 13.3.5; src/backend/utils/adt/lockfuncs.c.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Final

from shardforge.ids import TxnId
from shardforge.scheduler.yielding import ROWS, each, run_preemptible, wait_here, yield_now
from shardforge.shard.locks.locks import LockStrength
from shardforge.sql.session.process import AdvisoryHold
from shardforge.sql.session.shared.advisory_table import Tag
from shardforge.sql.session.state import SessionState

_STRENGTHS: Final = {True: LockStrength.SHARE, False: LockStrength.UPDATE}
"""The strength of a lock, by whether it is shared."""


class SessionLocks:
    """The advisory locks of one session."""

    def __init__(self, session: SessionState) -> None:
        self._session = session
        self._number = TxnId(-session.process_id)
        self._client = session.instance.advisory
        self._held = session.advisory_holds
        self.transactional: list[tuple[bytes, bool]] = []
        """The transaction's locks, as (key, shared), in the order in which it was taken."""
        self.journal: list[tuple[bytes, bool, int]] = []
        """How the session's own counts have changed in this transaction, as (key, shared, by how much)."""
        self._asked: bytes | None = None
        self._keepers = 0
        self._kept: dict[bytes, None] = {}
        """The locks that were given back during `keep`."""

    def _key(self, number: tuple[int, int, int]) -> bytes:
        return Tag(self._session.catalog.database.id, *number).packed()

    # ---- taking ----------------------------------------------------------------------------------

    def acquire(self, number: tuple[int, int, int], *, shared: bool, transactional: bool, waits: bool) -> bool:
        """Take a lock amid an expression, or only try it. `number`: classid, objid, objsubid.

        Raises: 53200; 40P01, 55P03 as row locks do; 57P03 without a controller.
        """
        key = self._key(number)
        granted = self._client.try_take(self._number, key, _STRENGTHS[shared])
        if granted is None or (waits and not granted):
            return wait_here(self._ask(key, shared=shared, transactional=transactional, waits=waits))
        if granted:
            self._note(key, shared=shared, transactional=transactional)
        return granted

    async def _ask(self, key: bytes, *, shared: bool, transactional: bool, waits: bool) -> bool:
        session, client, strength = self._session, self._client, _STRENGTHS[shared]
        self._asked = key
        try:
            if waits:
                txn, timeout_ms = session.transaction().id, session.settings.lock_timeout_ms
                with client.waits.elsewhere(txn):
                    await client.take(self._number, key, strength, txn, session.transaction_us, timeout_ms)
            elif not await client.take(self._number, key, strength, None, 0, 0):
                return False
            self._note(key, shared=shared, transactional=transactional)
            return True
        finally:
            self._asked = None
            self._relax_kept()

    def _note(self, key: bytes, *, shared: bool, transactional: bool) -> None:
        holds = self._held.get(key)
        if holds is None:
            holds = self._held[key] = AdvisoryHold()
        if not transactional:
            holds.counts[shared] += 1
            self.journal.append((key, shared, 1))
            self._session.has_lasting_effects = True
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
        self._session.has_lasting_effects = True
        self._relax(key, holds)
        self._settle()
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
        if self._held:
            self._forget_counts()
            self._settle()

    def _settle(self) -> None:
        if self._client.unsettled() is not None:
            wait_here(self._client.settle())

    def _forget_counts(self) -> None:
        for key in each(list(self._held)):
            holds = self._held[key]
            holds.counts = {True: 0, False: 0}
            self._relax(key, holds)

    def mark(self) -> int:
        """Where a savepoint is."""
        return len(self.transactional)

    async def rollback_to(self, mark: int) -> None:
        """Give back what the transaction has taken since a savepoint; 0: all. No cancellation keeps any of it."""
        if len(self.transactional) <= mark:
            return
        try:
            while len(self.transactional) > mark + ROWS:
                self._give_back(len(self.transactional) - ROWS)
                await yield_now()
        finally:
            self._give_back(mark)
        await self._client.settle()

    def _give_back(self, mark: int) -> None:
        while len(self.transactional) > mark:
            key, shared = self.transactional.pop()
            holds = self._held[key]
            holds.transactional.discard(shared)
            self._relax(key, holds)

    async def leave(self) -> None:
        """The session ends, after its transaction."""
        try:
            await run_preemptible(self._forget_counts)
        finally:  # a cancellation keeps none
            self._forget_counts()

    def keep(self) -> Callable[[], None]:
        """Let nobody else have the session's locks before the result is called.

        The next holder counts on seeing what goes on in the background: an undecided commit, or the drop of temporary
        tables.
        """
        self._keepers += 1
        return self._let_go

    def _let_go(self) -> None:
        self._keepers -= 1
        self._relax_kept()

    def _relax_kept(self) -> None:
        kept, self._kept = self._kept, {}
        for key in kept:
            self._relax(key, self._held.get(key) or AdvisoryHold())

    def _relax(self, key: bytes, holds: AdvisoryHold) -> None:
        """Hold in the table what is still held."""
        if holds.holds(shared=False):
            return
        shared = holds.holds(shared=True)
        if not shared:
            self._held.pop(key, None)
        if self._keepers or key == self._asked:  # to give that one back would withdraw the request
            self._kept[key] = None
        else:
            self._client.set_back(self._number, key, LockStrength.SHARE if shared else None)
