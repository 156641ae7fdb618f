"""Delivers messages between two processes in order and exactly once, unless one of them dies.

A link has one numbered batch in flight, which it retransmits until it is acknowledged. The receiver ignores batch
numbers that it has already seen. Users of a link therefore need not handle lost, reordered or duplicate messages.

A process is addressed by its *incarnation*, its number on the roster of live processes. A link closes, and its queued
messages are dropped, when the other process leaves the roster.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

from shardforge.errors import ConsensusError
from shardforge.rpc.calls import Method
from shardforge.rpc.processes import Process
from shardforge.rpc.retry import Backoff, any_error, retry
from shardforge.scheduler.waiting import cancel_all, spawn
from shardforge.scheduler.yielding import yield_now

BATCH_SECONDS: Final = 0.5
"""The timeout after which an unacknowledged batch is retransmitted."""
BACKOFF: Final = Backoff(0.01, 0.2)


class _Link[M]:
    def __init__(self) -> None:
        self.batches: deque[tuple[list[M], asyncio.Future[None]]] = deque()
        self.filling = False
        """Whether the last batch has not been sent yet."""
        self.sent = self.received = 0
        self.task: asyncio.Task[None] | None = None

    def close(self) -> None:
        if self.task is not None:
            self.task.cancel()
        while self.batches:
            self.batches.popleft()[1].set_result(None)


class Links[M]:
    """The links of one process to all processes of the roster, itself included."""

    def __init__(
        self,
        membership: Process,
        method: Method[tuple[int, list[M]], None],
        batch_max: int,
        receive: Callable[[int, M], None],
    ) -> None:
        """`receive` is called with the sender's incarnation and the message."""
        self._membership = membership
        self._method = method
        self._batch_max = batch_max
        self._receive = receive
        self._links: dict[int, _Link[M]] = {}
        self._on_roster()
        membership.listeners.append(self._on_roster)
        membership.calls.answer(method, self._on_batch)

    def send(self, incarnation: int, message: M) -> None:
        """Send a message. If the destination is this process and nothing is queued, it is delivered synchronously."""
        if incarnation == self._membership.incarnation and self.delivery(incarnation) is None:
            self._receive(incarnation, message)
        else:
            self.queue(incarnation, (message,))

    def queue(self, incarnation: int, messages: Iterable[M]) -> None:
        """Queue messages for the next event loop iteration. Messages to a dead process are dropped."""
        link = self._links.get(incarnation)
        if link is None:
            return
        for message in messages:
            if not link.filling or len(link.batches[-1][0]) >= self._batch_max:
                link.batches.append(([], asyncio.get_running_loop().create_future()))
                link.filling = True
            link.batches[-1][0].append(message)
        if link.task is None:
            link.task = spawn(self._send_batches(incarnation, link), name=self._method.name)

    def delivery(self, incarnation: int) -> asyncio.Future[None] | None:
        """Return a future that completes when the process has received all messages so far, or has died.

        Returns None if nothing is outstanding. The future is shared, so wait for it with `asyncio.wait`, which does not
        cancel it.
        """
        link = self._links.get(incarnation)
        return link.batches[-1][1] if link is not None and link.batches else None

    def give_up(self, incarnation: int) -> None:
        """Drop the queued messages to a process that no longer needs them."""
        self._links[incarnation].close()

    async def close(self) -> None:
        """Stop sending and accepting messages."""
        self._membership.listeners.remove(self._on_roster)
        links, self._links = self._links.values(), {}
        for link in links:
            link.close()
        await cancel_all(link.task for link in links)

    def _on_roster(self) -> None:
        before = self._links
        self._links = {
            incarnation: before.pop(incarnation) if incarnation in before else _Link()
            for incarnation in self._membership.roster
        }
        for link in before.values():
            link.close()

    async def _send_batches(self, incarnation: int, link: _Link[M]) -> None:
        while link.batches:
            link.filling &= len(link.batches) > 1
            batch = link.sent + 1, link.batches[0][0]
            call = partial(self._membership.calls.to_process, incarnation, self._method, batch)
            await retry(call, BACKOFF, when=any_error("resending a batch of messages"))
            link.sent += 1
            link.batches.popleft()[1].set_result(None)
            if incarnation == self._membership.incarnation:
                await yield_now()
        link.task = None

    async def _on_batch(self, sender: int, batch: tuple[int, list[M]]) -> None:
        link = self._links.get(sender)
        if link is None:
            raise ConsensusError("one of the two processes has left the cluster")
        number, messages = batch
        if number > link.received:
            link.received = number
            for message in messages:
                self._receive(sender, message)
