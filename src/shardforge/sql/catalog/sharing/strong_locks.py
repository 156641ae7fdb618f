"""Acquires strong table locks (SHARE UPDATE EXCLUSIVE and above), which every server process must grant.

Queries and DML take their weak locks only in their own process. DDL must therefore ask all processes, to be sure that
none of them holds a conflicting lock. `TableLocks.acquire` calls this module, and `remote_locks` answers in the other
processes. A request takes these steps:

1. Allocate a timestamp as the request's *ticket*. Each process queues a table's requests in ticket order.
2. Ask all other processes to TAKE the lock. If all grant it, catch up with the catalog log and take the lock here.
3. If any refuses, ask all to WAIT: they revoke their grants, keep the request's queue position, and reply when the lock
   is free. Then repeat step 2.

The lock is thus taken in all processes or in none. A waiting request holds nothing, two requests never each hold part
of a lock, and an existing holder can still jump the queue.
"""

from __future__ import annotations

import asyncio
from functools import partial
from itertools import count
from typing import TYPE_CHECKING

from msgspec.structs import replace

from shardforge.errors import DatabaseError, TransactionError
from shardforge.ids import TxnId
from shardforge.rpc.peers import PeerGroup
from shardforge.sql.catalog.sharing.remote_locks import (
    IN_FORCE,
    POLL_SECONDS,
    RELEASE,
    REQUEST,
    VERDICT,
    Holder,
    Request,
    Standing,
    Step,
    Verdict,
)
from shardforge.sql.catalog.tablelocks import STRONG, LockOwner, TableLockMode, Waiter

if TYPE_CHECKING:
    from shardforge.sql.catalog.store import CatalogStore


class _Holding:
    """The strong locks of one transaction."""

    def __init__(self, owner: LockOwner, serial: int) -> None:
        self.owner = owner
        self.holder = Holder(
            serial, owner.name if isinstance(owner.name, int) else None, owner.transaction, owner.began_us
        )
        self.tables: set[int] = set()
        self.asking: asyncio.Task[None] | None = None

    def held(self) -> dict[int, int]:
        return {t: bits & STRONG for t, bits in self.owner.held.items() if bits & STRONG and t in self.tables}


class StrongLocks:
    """Acquires and releases the table locks that all processes must know about."""

    def __init__(self, catalog: CatalogStore, peers: PeerGroup) -> None:
        self._catalog = catalog
        self._locks = catalog.locks
        self._peers = peers
        self._numbers = count(1)
        self._holdings: dict[LockOwner, _Holding] = {}
        peers.membership.calls.answer(IN_FORCE, self._on_peer_join)
        peers.membership.calls.answer(VERDICT, self._on_verdict)

    async def acquire(
        self,
        owner: LockOwner,
        table: int,
        mode: TableLockMode,
        timeout_ms: int,
        refusal: Exception | None,
        began_us: int,
    ) -> None:
        """Lock a table in all processes. On return, the catalog includes all DDL that earlier holders committed."""
        if not self._peers.others:
            before = owner.held.get(table, 0)
            granted = False
            try:
                await self._locks.acquire_here(owner, table, mode, timeout_ms, refusal, began_us)
                granted = not self._peers.others  # a process may have joined during the wait
            finally:
                if not granted:
                    self._locks.release(owner, table, before)
            if granted:
                self._holding(owner, table)
                return
        if refusal is not None and self._locks.is_blocked(owner, table, mode):
            raise refusal
        timestamp = await self._catalog.coordinator.oracle.next()
        # Jump the queue if a waiter is blocked by this owner. Queueing behind it would deadlock.
        ticket = -self._locks.is_awaited(owner, table), timestamp
        await self._wait(Waiter(owner, table, mode, began_us, ticket), timeout_ms, refusal)

    async def outlast(self, owner: LockOwner, table: int, mode: TableLockMode, timeout_ms: int) -> None:
        """Wait until the current holders in all processes that conflict with `mode` have released the table."""
        ticket = 0, await self._catalog.coordinator.oracle.next()
        await self._wait(Waiter(owner, table, mode, owner.began_us, ticket, outlasts=True), timeout_ms, None)
        self.released(owner)

    def _holding(self, owner: LockOwner, table: int) -> _Holding:
        if owner not in self._holdings:
            self._holdings[owner] = _Holding(owner, next(self._numbers))
            owner.shared = True
        self._holdings[owner].tables.add(table)
        return self._holdings[owner]

    async def _wait(self, waiter: Waiter, timeout_ms: int, nowait_error: Exception | None) -> None:
        owner = waiter.owner
        holding = self._holding(owner, waiter.table)
        waiter.on_advance = partial(self._restart_request, holding, waiter, nowait_error)
        self._restart_request(holding, waiter, nowait_error)
        try:
            with self._locks.waits.elsewhere(owner.transaction or TxnId(0)):
                await self._locks.wait(waiter, timeout_ms)
        except BaseException:
            assert holding.asking is not None, "it was begun above"
            holding.asking.cancel()
            self.released(owner)
            raise

    def _restart_request(self, holding: _Holding, waiter: Waiter, nowait_error: Exception | None) -> None:
        if holding.asking is not None:
            holding.asking.cancel()
        holding.asking = self._peers.tasks.spawn(self._ask(holding, waiter, nowait_error))

    async def _ask(self, holding: _Holding, waiter: Waiter, nowait_error: Exception | None) -> None:
        """Keep requesting until the waiter gets its lock or fails."""
        if waiter.owner.releasing is not None:  # a release that arrives after a later request would be ignored
            await asyncio.wait({waiter.owner.releasing})
        try:
            if waiter.outlasts:
                await self._until_free(holding, waiter, Step.OUTLAST)
                self._locks.take(waiter)
                return
            while not await self._take(holding, waiter):
                if nowait_error is not None:
                    raise nowait_error
                await self._until_free(holding, waiter, Step.WAIT)
        except DatabaseError as error:
            waiter.fail(error)

    async def _take(self, holding: _Holding, waiter: Waiter) -> bool:
        """Take the lock in all processes, this one last. Returns False if any of them refuses."""
        membership = self._peers.membership
        while self._locks.is_free(waiter):
            answers = await self._round(holding, waiter, Step.TAKE)
            if not all(answers.values()):
                break
            await self._catalog.catch_up()  # earlier holders may have committed DDL that is not yet announced
            if all(
                incarnation in answers or incarnation == membership.incarnation for incarnation in membership.roster
            ):
                return self._locks.take(waiter)
        return False

    async def _until_free(self, holding: _Holding, waiter: Waiter, step: Step) -> None:
        while True:
            replies = await self._round(holding, waiter, step)
            if all(replies.values()) and await self._locks.until_free(waiter, POLL_SECONDS):
                return

    async def _round(self, holding: _Holding, waiter: Waiter, step: Step) -> dict[int, bool]:
        assert waiter.ticket is not None, "it was allocated first"
        number, position = next(self._numbers), self._catalog.position
        holder = replace(holding.holder, began_us=waiter.began_us)
        request = Request(number, position, holder, waiter.table, waiter.mode, waiter.ticket, step)
        return await self._peers.ask(REQUEST, request)

    def released(self, owner: LockOwner) -> None:
        """Send the other processes the locks that the owner still holds, so that they release the rest."""
        holding = self._holdings[owner]
        if not holding.held():
            del self._holdings[owner]
            owner.shared = False
        if self._peers.others:
            lock_state = self._lock_state([holding] if owner.shared else [])
            owner.releasing = self._peers.tasks.spawn(self._peers.tell(RELEASE, lock_state))

    def _lock_state(self, detailed: list[_Holding]) -> Standing:
        serials = [holding.holder.serial for holding in self._holdings.values()]
        held = [(holding.holder, holding.held()) for holding in detailed]
        return Standing(next(self._numbers), self._catalog.position, serials, held)

    async def _on_peer_join(self, _incarnation: int, _: None) -> Standing:
        """Report all locks to a joining process. Later requests will include it, as it is already a member."""
        return self._lock_state(list(self._holdings.values()))

    async def _on_verdict(self, _incarnation: int, verdict: Verdict) -> None:
        waiter = next((o.waiting_for for o, h in self._holdings.items() if h.holder.serial == verdict.serial), None)
        if waiter is None or waiter.ticket is None or waiter.ticket[1] != verdict.ticket[1]:
            return
        if verdict.deadlock is not None:
            detail, hint = verdict.deadlock
            waiter.fail(TransactionError("deadlock detected", "40P01", detail=detail, hint=hint))
        elif self._locks.advance(waiter, verdict.ticket):
            waiter.on_advance()
