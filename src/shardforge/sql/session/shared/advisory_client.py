"""A process's side of advisory locks: it asks the controller for them, and reports them to the next controller.

In the controller's own process, taking a free lock and giving it back are function calls on the table.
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
"""How long a try or an unlock waits for the controller, whose lock reclaim may have to await a process's death."""


class AdvisoryClient:
    """The advisory locks of one instance's sessions."""

    def __init__(self, store: Store | None = None) -> None:
        """Without a store, the instance keeps a lock table of its own, as a PostgreSQL standby does."""
        self.waits = LockWaits() if store is None else store.coordinator.waits
        self.table: AdvisoryTable | None = None
        """The lock table, while this process is the controller."""
        self._held: Held = {}
        self._requests: dict[int, tuple[Take, asyncio.Future[Taken]]] = {}
        self._last_number = 0
        self._term = self._controller = 0
        """The term of the newest lock reclaim that this process has answered, and the incarnation that asked."""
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
        """How many locks the sessions hold."""
        return sum(map(len, self._held.values()))

    def awaited(self) -> Iterator[Take]:
        """Return the requests of the sessions that are waiting for a lock."""
        return (request for request, _ in list(self._requests.values()) if request.txn is not None)

    def try_take(self, session: TxnId, key: bytes, strength: LockStrength) -> bool | None:
        """Try a lock without a message. Return None if the controller has to be asked, by `take`. Raises: 53200."""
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
        """Ask the controller for a lock, and return whether it was granted.

        With a `txn` the request waits for the lock, and without one it only tries. Raises: 40P01, 53200, 55P03, 57P03.
        """
        before = self._held.get(session, {}).get(key)
        self._last_number += 1
        request = Take(self._term, self._last_number, session, key, max(strength, before or strength), txn, began_us)
        try:
            answer = await self._ask(request, CONTROLLER_SECONDS if txn is None else timeout_ms / 1000 or None)
            if self._membership is not None:  # after a pause this process may count as dead, and hold nothing
                await self._membership.wait()
        except BaseException:
            self._requests.pop(request.number, None)
            note(self._held, session, key, before)
            self._send(Hold(self._term, session, key, before))  # the lock may have been granted meanwhile
            raise
        if answer.error is not None:
            message, sqlstate, detail, hint = answer.error
            raise (TransactionError if sqlstate == "40P01" else QueryError)(message, sqlstate, detail=detail, hint=hint)
        return answer.granted

    async def _ask(self, request: Take, seconds: float | None) -> Taken:
        answer: asyncio.Future[Taken] = asyncio.get_running_loop().create_future()
        self._requests[request.number] = request, answer
        self._send(request)
        await asyncio.wait([answer], timeout=seconds)
        if answer.done():
            return answer.result()
        if request.txn is None:
            raise ConsensusError("no controller grants advisory locks at present", hint="Try again in a moment.")
        raise lock_timeout()

    def set_back(self, session: TxnId, key: bytes, strength: LockStrength | None) -> None:
        """Weaken a lock to `strength`, or release it for None. Other processes see that once `settle` returns."""
        note(self._held, session, key, strength)
        table = self.table
        if strength is None and table is not None and self._is_direct(table):
            table.locks.release(key, session)
        else:
            self._send(Hold(self._term, session, key, strength))

    def unsettled(self) -> asyncio.Future[None] | None:
        """Return a future that is done when the controller has all messages sent so far, or None if it has them."""
        return None if self._links is None else self._links.delivery(self._controller)

    async def settle(self) -> None:
        """Wait until the controller knows of the released locks, or has been silent for `CONTROLLER_SECONDS`."""
        while (delivery := self.unsettled()) is not None:
            called = self._next_reclaim = self._next_reclaim or asyncio.get_running_loop().create_future()
            await asyncio.wait([delivery, called], timeout=CONTROLLER_SECONDS, return_when=asyncio.FIRST_COMPLETED)
            if not called.done():
                return

    def job(self, store: Store) -> Job:
        """The job that keeps the cluster's lock table for as long as this process is the controller."""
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
        await table.free_dead(incarnations)  # first, since a restarted node uses the same process ids
        table.reclaim_locks(incarnations)

    async def _close_table(self) -> None:
        if self.table is not None:
            self.table.close()
        self.table = None

    async def close(self) -> None:
        """Send nothing more. The controller frees what is left when the process has left the roster."""
        if self._links is not None:
            await self._links.close()

    def _is_direct(self, table: AdvisoryTable) -> bool:
        """Whether this process may call the table directly: it grants locks, and has had all messages from here."""
        return table.grants and table.term == self._term and self.unsettled() is None

    def _send(self, message: Message) -> None:
        if self._links is None:
            self._receive(0, message)
        else:
            self._links.send(self._controller, message)

    def _receive(self, sender: int, message: Message) -> None:
        if isinstance(message, LockReclaim):
            if (message.term, sender) > (self._term, self._controller):  # a node may join again within its term
                self._report(sender, message.term)
        elif isinstance(message, Taken):
            if (message.term, sender) == (self._term, self._controller) and message.number in self._requests:
                request, answer = self._requests.pop(message.number)
                if message.granted:  # noted at once, because a reclaim may come before the session goes on
                    note(self._held, request.session, request.key, request.strength)
                answer.set_result(message)
        elif self.table is not None:
            self.table.receive(sender, message)

    def _report(self, controller: int, term: int) -> None:
        """Answer a lock reclaim: send the new controller all held locks, and then repeat the open requests."""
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
    """Return the incarnations that are alive. The lease proves that no later controller has admitted any of them."""
    while True:
        with suppress(DatabaseError):
            await store.membership.refresh()
            if store.services.authority.leased_term() == term:
                return list(store.membership.roster)
        await unpatched.sleep(BACKOFF.longest)
