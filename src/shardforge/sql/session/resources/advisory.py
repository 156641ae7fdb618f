"""Manages a session's advisory locks, which are locks on numbers chosen by the application.

A session-level lock is held until it is unlocked. It is reference counted and survives a rollback. A transaction-level
lock is held until the transaction ends. It is not counted, and ROLLBACK TO releases those acquired since the savepoint.

Locks are granted by the controller, the process that manages the cluster. Its lock table (`shared.advisory_table`)
records the session as the holder of both kinds, so a session's own locks never conflict with each other.

Source: PostgreSQL 15, chapter 13.3.5; src/backend/utils/adt/lockfuncs.c.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Final

from shardforge.errors import ConsensusError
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
        """The transaction-level locks, as (key, shared), in acquisition order."""
        self.journal: list[tuple[bytes, bool, int]] = []
        """The changes to session-level hold counts in this transaction, as (key, shared, delta)."""
        self._requested_key: bytes | None = None
        """The key that the session is currently requesting from the controller."""
        self._keepers = 0
        """The number of calls of `keep` that are still delaying the release of this session's locks."""
        self._delayed: dict[bytes, None] = {}
        """Keys whose release has not been sent to the lock table yet, because of `keep` or an in-flight request."""

    @property
    def is_idle(self) -> bool:
        """Whether the session holds no lock, and no call of `keep` is delaying its releases."""
        return not self._held and not self._keepers

    def _key(self, number: tuple[int, int, int]) -> bytes:
        return Tag(self._session.catalog.database.id, *number).packed()

    # ---- acquiring -------------------------------------------------------------------------------

    def acquire(self, number: tuple[int, int, int], *, shared: bool, transactional: bool, waits: bool) -> bool:
        """Acquire a lock from inside an expression, or only try to. `number` is (classid, objid, objsubid).

        Raises: 53200; 40P01 and 55P03 as for row locks; 57P03 if there is no controller.
        """
        if self._session.instance.standby:  # no quorum: only follower-read sessions may use local locks
            raise ConsensusError(
                "this node cannot reach a majority of the cluster, which an advisory lock needs",
                hint="Connect to another node.",
            )
        key = self._key(number)
        granted = self._client.try_take(self._number, key, _STRENGTHS[shared])
        if granted is None or (waits and not granted):
            return wait_here(self._ask(key, shared=shared, transactional=transactional, waits=waits))
        if granted:
            self._note(key, shared=shared, transactional=transactional)
        return granted

    async def _ask(self, key: bytes, *, shared: bool, transactional: bool, waits: bool) -> bool:
        """Request a lock from the controller, when it could not be granted immediately."""
        session, client, strength = self._session, self._client, _STRENGTHS[shared]
        self._requested_key = key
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
            self._requested_key = None
            self._release_delayed()

    def _note(self, key: bytes, *, shared: bool, transactional: bool) -> None:
        """Record a granted lock, at transaction or session level."""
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

    # ---- releasing -------------------------------------------------------------------------------

    def release(self, number: tuple[int, int, int], *, shared: bool) -> bool:
        """Release one hold of a session-level lock. If there is none, warn the client and return False."""
        key = self._key(number)
        holds = self._held.get(key)
        if holds is None or not holds.counts[shared]:
            mode = "ShareLock" if shared else "ExclusiveLock"
            self._session.notice("WARNING", "01000", f"you don't own a lock of type {mode}")
            return False
        holds.counts[shared] -= 1
        self.journal.append((key, shared, -1))
        self._session.has_lasting_effects = True
        self._downgrade_or_release(key, holds)
        self._await_controller()
        return True

    def take_back(self, first: int, last: int) -> None:
        """Release the locks acquired in a range of the journal, because their statement was retried."""
        taken: Counter[tuple[bytes, bool]] = Counter()
        for key, shared, change in self.journal[first:last]:
            taken[key, shared] += change
        del self.journal[first:last]
        for (key, shared), count in taken.items():
            holds = self._held.get(key)
            if count > 0 and holds is not None:
                holds.counts[shared] = max(holds.counts[shared] - count, 0)
                self._downgrade_or_release(key, holds)

    def release_all(self) -> None:
        """Release all session-level locks. Transaction-level locks remain held."""
        if self._held:
            self._release_session_level()
            self._await_controller()

    def _await_controller(self) -> None:
        """Wait until the controller has processed the releases."""
        if self._client.unsettled() is not None:
            wait_here(self._client.settle())

    def _release_session_level(self) -> None:
        for key in each(list(self._held)):
            holds = self._held[key]
            holds.counts = {True: 0, False: 0}
            self._downgrade_or_release(key, holds)

    def mark(self) -> int:
        """Return a savepoint position for `rollback_to`."""
        return len(self.transactional)

    async def rollback_to(self, mark: int) -> None:
        """Release the transaction-level locks acquired since a mark (0 for all), even if this call is cancelled."""
        if len(self.transactional) <= mark:
            return
        try:
            while len(self.transactional) > mark + ROWS:
                self._release_since(len(self.transactional) - ROWS)
                await yield_now()
        finally:
            self._release_since(mark)
        await self._client.settle()

    def _release_since(self, mark: int) -> None:
        while len(self.transactional) > mark:
            key, shared = self.transactional.pop()
            holds = self._held[key]
            holds.transactional.discard(shared)
            self._downgrade_or_release(key, holds)

    async def leave(self) -> None:
        """Release the locks of a session that is ending. Its transaction must have ended already."""
        try:
            await run_preemptible(self._release_session_level)
        finally:  # release the rest even after a cancellation
            self._release_session_level()

    def keep(self) -> Callable[[], None]:
        """Delay all releases of the session's locks until the returned function is called.

        The next holder of a lock must see the result of work that is still running in the background: an undecided
        commit, or the dropping of temporary tables.
        """
        self._keepers += 1
        return self._unblock_releases

    def _unblock_releases(self) -> None:
        self._keepers -= 1
        self._release_delayed()

    def _release_delayed(self) -> None:
        delayed, self._delayed = self._delayed, {}
        for key in delayed:
            self._downgrade_or_release(key, self._held.get(key) or AdvisoryHold())

    def _downgrade_or_release(self, key: bytes, holds: AdvisoryHold) -> None:
        """Downgrade or release a lock in the controller's table, to match what the session still holds."""
        if holds.holds(shared=False):
            return
        shared = holds.holds(shared=True)
        if not shared:
            self._held.pop(key, None)
        if self._keepers or key == self._requested_key:  # releasing it now would withdraw the in-flight request
            self._delayed[key] = None
        else:
            self._client.set_back(self._number, key, LockStrength.SHARE if shared else None)
