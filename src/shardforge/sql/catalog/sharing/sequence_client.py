"""Sends a process's requests for sequences to the controller.

Each sequence has a queue, and at most one request in flight. The allocations at the head of a queue are merged into
that request. Just before the process sends its frames, the requests of all sequences are put into one call. A request
that needs the disk gets a call of its own, because it may wait for a lock that DDL holds until it commits.
"""

from __future__ import annotations

import asyncio
from collections import deque
from copy import copy
from functools import partial
from itertools import count, takewhile
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec.structs import replace

from shardforge.errors import DatabaseError
from shardforge.rpc.calls import pack
from shardforge.rpc.peers import PeerGroup
from shardforge.rpc.processes import AGAIN_SECONDS
from shardforge.rpc.retry import is_unanswered
from shardforge.shard.calls.messages import MovedError
from shardforge.shard.calls.sequences import AskSequences, SequenceResults
from shardforge.shard.state.descriptor import META_START
from shardforge.sql.catalog.sharing.sequence_server import DONE, SEQUENCE, Action, Request, Result

if TYPE_CHECKING:
    from shardforge.txn.store import Store

_FROM_MEMORY: Final = (Action.ALLOCATE, Action.GIVE_BACK)
"""The actions that the controller can usually answer without the disk."""


class _Sent(NamedTuple):
    """A request in flight."""

    request: Request
    entries: int
    """The number of entries at the head of its sequence's queue that it stands for."""


class SequenceClient:
    """The outstanding requests of one incarnation."""

    def __init__(self, store: Store, peers: PeerGroup) -> None:
        self._client = store.services.client
        self._peers = peers
        self._queues: dict[int, deque[tuple[Request, asyncio.Future[Result]]]] = {}
        self._due: list[int] = []
        """The storage numbers of the queues that have no request in flight."""
        self._numbers = count(1)
        self._set_ids = count(peers.clock.wall_us())  # a restored position may have ids from another cluster

    def new_set_id(self) -> tuple[tuple[int, int], ...]:
        """The `Request.set_by` for a setval call."""
        if not self._client.host.gate.allows(AskSequences.since):
            return ()
        return ((self._peers.membership.incarnation, next(self._set_ids)),)

    def send(self, request: Request) -> asyncio.Future[Result]:
        """Queue a request. An allocation may get fewer values than it asks for, but gets at least one."""
        future: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
        storage = request.sequence.storage_id
        if storage not in self._queues:
            self._queues[storage] = deque()
            self._schedule(storage)
        self._queues[storage].append((request, future))
        return future

    def _schedule(self, storage: int) -> None:
        if not self._due:
            self._client.host.peers.before_leaving(self._flush)
        self._due.append(storage)

    def _flush(self) -> None:
        due, self._due = self._due, []
        together = []
        for sent in filter(None, map(self._next_of, due)):
            if not self._client.host.gate.allows(AskSequences.since):
                _ = self._peers.tasks.spawn(self._call_before_upgrade(sent))
            elif sent.request.action in _FROM_MEMORY:
                together.append(sent)
            else:
                self._call([sent])
        if together:
            self._call(together)

    def _next_of(self, storage: int) -> _Sent | None:
        """Build the next request of a queue, or remove the queue if no session waits in it."""
        queue = self._queues[storage]
        while queue and queue[0][1].cancelled():
            queue.popleft()
        if not queue:
            del self._queues[storage]
            return None
        merged = list(takewhile(lambda entry: entry[0].action is Action.ALLOCATE, queue)) or [queue[0]]
        total = sum(request.count for request, _ in merged)
        return _Sent(replace(queue[0][0], number=next(self._numbers), count=total), len(merged))

    async def _call_before_upgrade(self, sent: _Sent) -> None:
        try:
            self._finish(sent, await self._peers.membership.calls.to_controller(SEQUENCE, sent.request))
        except DatabaseError as error:
            self._finish(sent, error)

    def _call(self, batch: list[_Sent]) -> None:
        call = AskSequences(self._peers.membership.incarnation, pack([sent.request for sent in batch]))
        self._client.router.shard_of(META_START).call(call, partial(self._on_answer, batch))

    def _on_answer(self, batch: list[_Sent], answer: SequenceResults | DatabaseError) -> None:
        if isinstance(answer, SequenceResults):
            for sent, result in zip(batch, answer.results, strict=True):
                if result is None:
                    self._call([sent])
                else:
                    self._finish(sent, result)
        elif isinstance(answer, MovedError):
            self._call(batch)
        elif is_unanswered(answer):
            _ = self._peers.tasks.spawn(self._retry(batch))
        else:
            for sent in batch:
                self._finish(sent, answer)

    async def _retry(self, batch: list[_Sent]) -> None:
        try:
            self._peers.membership.check_in_touch()
        except DatabaseError as error:
            for sent in batch:
                self._finish(sent, error)
        else:
            await self._peers.clock.sleep(AGAIN_SECONDS)
            self._call(batch)

    def _finish(self, sent: _Sent, outcome: Result | DatabaseError) -> None:
        """Pass an outcome to the sessions that wait for it, and let their queue continue."""
        sequence, action = sent.request.sequence, sent.request.action
        queue = self._queues[sequence.storage_id]
        if isinstance(outcome, DatabaseError):
            for _ in range(sent.entries):  # values that could not be given back leave a gap
                _settle(queue.popleft()[1], DONE if action is Action.GIVE_BACK else copy(outcome))
        elif action is not Action.ALLOCATE:
            _settle(queue.popleft()[1], outcome)
        else:
            value, remaining = outcome
            while remaining:  # requests that get no value stay queued
                request, future = queue.popleft()
                share = min(request.count, remaining)
                _settle(future, (value, share))
                value, remaining = value + share * sequence.increment, remaining - share
        if queue:
            self._schedule(sequence.storage_id)
        else:
            del self._queues[sequence.storage_id]


def _settle(future: asyncio.Future[Result], outcome: Result | DatabaseError) -> None:
    if future.cancelled():
        return
    if isinstance(outcome, DatabaseError):
        future.set_exception(outcome)
    else:
        future.set_result(outcome)
