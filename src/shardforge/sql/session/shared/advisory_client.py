"""The client side of advisory locks: requests them from the controller, and reports them to a new controller.

The *controller* is the process that manages the cluster, and holds the lock table in memory (`advisory_table`). A new
controller rebuilds the table with a *lock reclaim*: it asks every process on the *roster*, the list of live processes,
for the locks that it holds. Each process then also resends its pending requests. An *incarnation* is the number that
identifies a process on the roster.

In the controller's own process, acquiring a free lock and releasing it are direct calls on the lock table.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec.structs import replace

from shardforge import unpatched
from shardforge.errors import ConsensusError, DatabaseError, QueryError, TransactionError
from shardforge.ids import TxnId
from shardforge.rpc.calls import NOTHING, Method
from shardforge.rpc.links import BACKOFF, BATCH_SECONDS, Links
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.shard.locks.locks import LockStrength
from shardforge.shard.locks.waits import LockWaits, lock_timeout
from shardforge.sql.session.shared.advisory_table import (
    AdvisoryTable,
    Held,
    Hold,
    LockReclaim,
    Message,
    Reported,
    Take,
    Taken,
    note,
)
from shardforge.txn.membership import Membership
from shardforge.txn.store import Store

ADVISORY: Final = Method("session.advisory", tuple[int, list[Message]], NOTHING, BATCH_SECONDS)
BATCH_MAX: Final = 1000
CONTROLLER_SECONDS: Final = 10.0
"""Timeout for a try-lock or unlock. It allows for a lock reclaim that must wait for a process to be declared dead."""


class AdvisoryClient:
    """The advisory locks of one instance's sessions."""

    def __init__(self, store: Store | None = None) -> None:
        """Without a store, the instance has its own local lock table, as a PostgreSQL standby does."""
        self.waits = LockWaits() if store is None else store.coordinator.waits
        self.table: AdvisoryTable | None = None
        """The lock table, while this process is the controller."""
        self._held: Held = {}
        self._requests: dict[int, tuple[Take, asyncio.Future[Taken]]] = {}
        self._last_number = 0
        self._term = self._controller = 0
        """The term of the latest lock reclaim that this process answered, and the controller's incarnation."""
        self._next_reclaim: asyncio.Future[None] | None = None
        self._membership: Membership | None = None
        self._links: Links[Message] | None = None
        if store is None:
            self.table = AdvisoryTable(1, 0, self.waits, self._receive)
            self.table.reclaim_locks([0])
        else:
            self._membership = store.membership
            self._links = Links(store.membership, ADVISORY, BATCH_MAX, self._receive)

    def __len__(self) -> int:
        """Return the number of locks that the sessions hold."""
        return sum(map(len, self._held.values()))

    def awaited(self) -> Iterator[Take]:
        """Return the requests of the sessions that are waiting for a lock."""
        return (request for request, _ in list(self._requests.values()) if request.txn is not None)

    def try_take(self, session: TxnId, key: bytes, strength: LockStrength) -> bool | None:
        """Try to acquire a lock without an RPC. Returns None if the caller must use `take`. Raises: 53200."""
        if self._membership is not None and not self._membership.held():
            return None
        table, locks = self.table, self._held.get(session)
        if locks is not None and locks.get(key, -1) >= strength:
            return True
        if table is None or not self._is_direct(table):
            return None
        if not table.acquire(session, key, strength):
            return False
        note(self._held, session, key, strength)
        return True

    async def take(
        self, session: TxnId, key: bytes, strength: LockStrength, txn: TxnId | None, began_us: int, timeout_ms: int
    ) -> bool:
        """Request a lock from the controller, and return whether it was granted.

        With a `txn` the request waits for the lock. Without one it is a try-lock. Raises: 40P01, 53200, 55P03, 57P03.
        """
        before = self._held.get(session, {}).get(key)
        self._last_number += 1
        request = Take(self._term, self._last_number, session, key, max(strength, before or strength), txn, began_us)
        try:
            response = await self._ask(request, CONTROLLER_SECONDS if txn is None else timeout_ms / 1000 or None)
            # This process may have stalled, been declared dead and lost its locks, so confirm its membership.
            if self._membership is not None:
                await self._membership.wait()
        except BaseException:
            self._requests.pop(request.number, None)
            note(self._held, session, key, before)
            self._send(Hold(self._term, session, key, before))  # the lock may have been granted meanwhile
            raise
        if response.error is not None:
            message, sqlstate, detail, hint = response.error
            raise (TransactionError if sqlstate == "40P01" else QueryError)(message, sqlstate, detail=detail, hint=hint)
        return response.granted

    async def _ask(self, request: Take, seconds: float | None) -> Taken:
        response: asyncio.Future[Taken] = asyncio.get_running_loop().create_future()
        self._requests[request.number] = request, response
        self._send(request)
        await asyncio.wait([response], timeout=seconds)
        if response.done():
            return response.result()
        if request.txn is None:
            raise ConsensusError("no controller is available to grant advisory locks", hint="Retry shortly.")
        raise lock_timeout()

    def set_back(self, session: TxnId, key: bytes, strength: LockStrength | None) -> None:
        """Downgrade a lock to `strength`, or release it for None. Other processes see this once `settle` returns."""
        note(self._held, session, key, strength)
        table = self.table
        if strength is None and table is not None and self._is_direct(table):
            table.locks.release(key, session)
        else:
            self._send(Hold(self._term, session, key, strength))

    def unsettled(self) -> asyncio.Future[None] | None:
        """Return a future for the delivery of all messages to the controller, or None if all were delivered."""
        return None if self._links is None else self._links.delivery(self._controller)

    async def settle(self) -> None:
        """Wait until the controller has received the releases, with a timeout of `CONTROLLER_SECONDS`."""
        while (delivery := self.unsettled()) is not None:
            reclaim = self._next_reclaim = self._next_reclaim or asyncio.get_running_loop().create_future()
            await asyncio.wait([delivery, reclaim], timeout=CONTROLLER_SECONDS, return_when=asyncio.FIRST_COMPLETED)
            if not reclaim.done():
                return

    def job(self, store: Store) -> Job:
        """Return the job that maintains the cluster's lock table while this process is the controller."""
        changed = asyncio.Event()
        store.membership.listeners.append(changed.set)
        follow = partial(self._follow_roster, store, changed)
        return Job("advisory locks", Lifetime.CONTROLLER, follow, changed.wait, at_once=True, end=self._close_table)

    async def _follow_roster(self, store: Store, changed: asyncio.Event) -> None:
        assert self._links is not None, "a client with a store has links"
        if self.table is None:
            self.table = AdvisoryTable(store.controls, store.membership.incarnation, self.waits, self._links.send)
        table = self.table
        changed.clear()
        incarnations = await _roster_of(store, table.term)
        await table.free_dead(incarnations)  # first, because a restarted node reuses its process ids
        table.reclaim_locks(incarnations)

    async def _close_table(self) -> None:
        if self.table is not None:
            self.table.close()
        self.table = None

    async def close(self) -> None:
        """Stop sending. The controller releases any remaining locks once this process has left the roster."""
        if self._links is not None:
            await self._links.close()

    def _is_direct(self, table: AdvisoryTable) -> bool:
        """Whether the table can be called directly: it is granting locks, and no messages from here are in flight."""
        return table.grants and table.term == self._term and self.unsettled() is None

    def _send(self, message: Message) -> None:
        if self._links is None:
            self._receive(0, message)
        else:
            self._links.send(self._controller, message)

    def _receive(self, sender: int, message: Message) -> None:
        if isinstance(message, LockReclaim):
            if (message.term, sender) > (self._term, self._controller):  # a node may rejoin within a term
                self._report(sender, message.term)
        elif isinstance(message, Taken):
            if (message.term, sender) == (self._term, self._controller) and message.number in self._requests:
                request, answer = self._requests.pop(message.number)
                if message.granted:  # record it now, because a reclaim may arrive before the session resumes
                    note(self._held, request.session, request.key, request.strength)
                answer.set_result(message)
        elif self.table is not None:
            self.table.receive(sender, message)

    def _report(self, controller: int, term: int) -> None:
        """Answer a lock reclaim: send the new controller all held locks, and then resend the pending requests."""
        self._controller, self._term = controller, term
        if self._links is not None and self._held:
            holds = (Hold(term, session, *lock) for session, locks in self._held.items() for lock in locks.items())
            self._links.queue(controller, holds)
        requests = [replace(request, term=term) for request, _ in self._requests.values()]
        self._send(Reported(term))
        for request in requests:
            self._send(request)
        if self._next_reclaim is not None:
            self._next_reclaim.set_result(None)
            self._next_reclaim = None


async def _roster_of(store: Store, term: int) -> list[int]:
    """Return the incarnations on the roster.

    The roster is read while this controller holds its lease, so it cannot include a process that a later controller
    admitted.
    """
    while True:
        with suppress(DatabaseError):
            await store.membership.refresh()
            if store.services.authority.leased_term() == term:
                return list(store.membership.roster)
        await unpatched.sleep(BACKOFF.longest)
