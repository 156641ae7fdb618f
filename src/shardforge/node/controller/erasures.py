"""Works off the requested erasures on the controller, and records their outcome as events.

A request is *ripe* once no snapshot is older and the retention period has passed. All ripe requests are combined into
one order, which is sent to every member until all are clean (docs/internals/erasure.md).

Invariant: a request is removed only after every member has reported twice in a row that it is clean. One round would
not do, because a replica can be copied from a member that is asked late to one that was asked early.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec
from msgspec.structs import replace

from shardforge.encoding.keys import prefix_end
from shardforge.errors import DatabaseError
from shardforge.ids import NodeId
from shardforge.node.erasure import ERASE, Order
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.shard.leader.erasure import BACKUP
from shardforge.sql.ddl.erasure import REQUESTS_KEY, Request, decode_requests, has_drops, united
from shardforge.txn.coordinator import Transaction
from shardforge.txn.internal import transact
from shardforge.txn.store import Store

TICK_SECONDS: Final = 1.0
TELL_SECONDS: Final = 60.0
"""An event says what an erasure is waiting for once that has not changed for this long."""
_ABSENT: Final = "a response"
_INDEFINITE: Final = frozenset({_ABSENT, BACKUP})
"""These may take days, so later requests do not wait for them."""


class Erasures:
    """The controller's job. It keeps no progress that the next controller would need."""

    def __init__(self, store: Store, members: Callable[[], list[NodeId]], record: Callable[[str], object]) -> None:
        self._store = store
        self._members = members
        self._record_event = record
        self._order: Order | None = None
        """The order that is being worked on. It is not widened meanwhile, or constant requests would starve it."""
        self._was_clean = False
        self._delay, self._delay_since, self._told = "", 0.0, ""

    def job(self) -> Job:
        """Return the job, which reads one local row while there is no request."""
        return Job("erasures", Lifetime.CONTROLLER, self._round, TICK_SECONDS, end=self._forget_order)

    async def _forget_order(self) -> None:
        self._order, self._was_clean = None, False

    async def _round(self) -> None:
        store, garbage = self._store, self._store.services.leaders.garbage
        requests = self._unfinished()
        if any(one.awaits_drops for one in requests):
            await self._change(self._after_drops)
            requests = self._unfinished()
        retained = [one for one in requests if one.awaits_drops or one.until > garbage.horizon()]
        overdue = [one for one in retained if store.oracle.age_us(one.until) > garbage.kept_us]
        if overdue:
            await store.oracle.next()  # the horizon of an idle cluster does not advance by itself
        if self._order is None and (ripe := [one for one in requests if one not in retained]):
            self._order = Order(max(one.until for one in ripe), united([one.scope for one in ripe]))
        if self._order is not None:
            await self._advance(self._order, [one for one in requests if _is_covered(one, self._order)])
        elif overdue:
            self._note_delay(overdue[0], "a transaction, a backup or a replication slot that needs old row versions")

    def _unfinished(self) -> list[Request]:
        leader = self._store.router.shard_of(REQUESTS_KEY).local
        rows = [] if leader is None else leader.applied.newest_in(REQUESTS_KEY, prefix_end(REQUESTS_KEY))
        return [request for _, row in rows for request in decode_requests(row).unfinished]

    async def _advance(self, order: Order, covered: list[Request]) -> None:
        members = self._members()
        answers = await asyncio.gather(*(self._ask(node, order) for node in members))
        awaited = {node: answer for node, answer in zip(members, answers, strict=True) if answer}
        is_finished, self._was_clean = self._was_clean and not awaited, not awaited
        if is_finished:
            await self._finish(order)
        elif awaited:
            if covered:
                text = "; ".join(f"on node {node}, {' and '.join(answer)}" for node, answer in awaited.items())
                self._note_delay(covered[0], text)
            if all(_INDEFINITE.issuperset(answer) for answer in awaited.values()):
                await self._forget_order()

    async def _ask(self, node: NodeId, order: Order) -> list[str]:
        try:
            return await self._store.membership.calls.to(node, ERASE, order)
        except DatabaseError:
            return [_ABSENT]

    async def _finish(self, order: Order) -> None:
        async def uncovered(_: Transaction, requests: list[Request]) -> list[Request]:
            return [one for one in requests if not _is_covered(one, order)]

        before, after = await self._change(uncovered)
        for request in before:
            if request not in after:
                self._record_event(f"erasure {request.number} has finished")
        await self._forget_order()

    async def _after_drops(self, transaction: Transaction, requests: list[Request]) -> list[Request]:
        """Extend the requests whose dropped tables are now empty to the deletions that emptied them."""
        coordinator = self._store.coordinator
        found: list[Request] = []
        for request in requests:
            is_free = request.awaits_drops and not await has_drops(coordinator, transaction, request.until)
            until = await coordinator.oracle.next() if is_free else request.until
            found.append(replace(request, until=until, awaits_drops=request.awaits_drops and not is_free))
        return found

    async def _change(
        self, change: Callable[[Transaction, list[Request]], Awaitable[list[Request]]]
    ) -> tuple[list[Request], list[Request]]:
        """Replace the unfinished requests, and return the old and the new ones."""

        async def write(transaction: Transaction) -> tuple[list[Request], list[Request]]:
            row = decode_requests((await transaction.claim(REQUESTS_KEY))[1])
            transaction.begin_statement()
            changed = await change(transaction, row.unfinished)
            if changed != row.unfinished:
                transaction.put(REQUESTS_KEY, msgspec.msgpack.encode(replace(row, unfinished=changed)))
            return row.unfinished, changed

        return await transact(self._store.coordinator, write)

    def _note_delay(self, request: Request, awaited: str) -> None:
        text, now = f"erasure {request.number} is waiting for: {awaited}", self._store.client.now()
        if text != self._delay:
            self._delay, self._delay_since = text, now
        elif text != self._told and now - self._delay_since >= TELL_SECONDS:
            self._told = text
            self._record_event(text)


def _is_covered(request: Request, order: Order) -> bool:
    """Whether an order includes a request. A request that changes gets a new timestamp, which is above the order's."""
    return request.until <= order.until and not request.awaits_drops
