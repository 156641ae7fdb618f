"""Streams changes to one consumer, sends keepalives, and processes the consumer's confirmations.

Source: PostgreSQL 15, src/backend/replication/walsender.c.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from typing import Final

from shardforge.errors import DatabaseError, NetworkError
from shardforge.ids import Timestamp
from shardforge.scheduler.waiting import Signal, cancel_all, spawn
from shardforge.scheduler.yielding import preemptible
from shardforge.sql.catalog.replication.slots import Slot
from shardforge.sql.replication import pgoutput
from shardforge.sql.replication.decoder import Decoder
from shardforge.sql.replication.slots import SessionSlots
from shardforge.sql.session.process import UNIX_EPOCH_TO_2000_US
from shardforge.sql.session.settings.parameters import milliseconds
from shardforge.sql.session.state import SessionState

KEEPALIVE_SECONDS: Final = 1.0
ANSWER_SECONDS: Final = 0.1
"""The minimum interval between keepalives, and between updates of the slot."""
IDLE_SECONDS: Final = 5.0
"""The interval for storing the slot's position while the stream is idle, so that it keeps up with the clock."""

Write = Callable[[list[bytes]], Awaitable[None]]

log = logging.getLogger("shardforge.replication")


class Sender:
    """Streams the changes of a slot that the session has acquired. The caller must close it."""

    def __init__(self, session: SessionState, slots: SessionSlots, slot: Slot, decoder: Decoder) -> None:
        self._slots, self._slot, self._decoder = slots, slot, decoder
        self._clock = session.instance.clock
        self._state = session.sending[slot.name]
        self._state.streams, self._state.sent, self._state.heard_us = True, decoder.sent, self._clock.wall_us()
        self._state.flushed = 0
        self._between_transactions = False
        """Whether the stream is between transactions: the last write ended one, or there is nothing left to write."""
        self._last_received_ns = self._stored_ns = self._clock.monotonic_ns()
        self._timeout_seconds = milliseconds(session.settings.show("wal_sender_timeout")) / 1000 or math.inf
        """A consumer that is silent for this time is considered disconnected."""
        self._asked = Signal()
        self._writing = asyncio.Lock()

    def hear(self, message: bytes) -> None:
        """Handle a message from the consumer. Raises: 08P01."""
        state = self._state
        self._last_received_ns, state.heard_us = self._clock.monotonic_ns(), self._clock.wall_us()
        if (status := pgoutput.read_status(message)) is not None:
            state.written, flushed, state.applied, reply_requested = status
            state.flushed = max(state.flushed, min(self._decoder.positions.resolve_confirmation(flushed), state.sent))
            if reply_requested or self._has_new_confirmation:
                self._asked.send()

    async def run(self, write: Write) -> None:
        """Stream until cancelled or until an error occurs. `write` returns when the consumer can accept more."""
        tasks = [spawn(work) for work in (preemptible(self._send(write)), self._keep_alive(write), self._watch())]
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            await next(task for task in tasks if task in done)
        finally:
            await cancel_all(tasks)

    async def _send(self, write: Write) -> None:
        decoder = self._decoder
        while True:
            async with aclosing(decoder.messages()) as batches:
                async for batch in batches:
                    async with self._writing:
                        # With the lock held, no keepalive can be sent ahead of this batch.
                        self._state.sent = decoder.sent
                        if batch:
                            self._between_transactions = not decoder.is_inside
                        await write(batch)
            self._state.sent, self._between_transactions = decoder.sent, True
            await decoder.wait(KEEPALIVE_SECONDS / 2)

    async def _keep_alive(self, write: Write) -> None:
        """Send keepalives. This runs in its own task, so that they are also sent during a long scan."""
        while True:
            async with self._writing:
                now_us = self._clock.wall_us() - UNIX_EPOCH_TO_2000_US
                silent = self._silence_seconds > self._timeout_seconds / 2
                # Inside a transaction, and before the first one, report only the position that the consumer has already
                # confirmed. Some consumers would otherwise confirm a keepalive's position before they have stored the
                # changes up to it. pgjdbc confirms it if the last message precedes the position that its application
                # has confirmed, which can be true of a row while earlier transactions are still in the application's
                # queue. psycopg2 confirms it before the first message, so that dlt would resume after rows that it has
                # not stored yet.
                position = self._state.sent if self._between_transactions else self._slot.confirmed
                await write([pgoutput.keepalive(position, now_us, answer=silent)])
            pause = self._timeout_seconds / 8  # request a reply in time, even with a short timeout
            await self._clock.sleep(min(ANSWER_SECONDS, pause))
            await self._asked.wait(min(KEEPALIVE_SECONDS, pause))

    async def _watch(self) -> None:
        """Persist confirmations, and detect a disconnected consumer or an invalidated slot."""
        while True:
            await self._clock.sleep(2 * ANSWER_SECONDS)
            if self._silence_seconds > self._timeout_seconds:
                raise NetworkError("terminating walsender process due to replication timeout", "08006")
            if self._has_new_confirmation or self._clock.monotonic_ns() - self._stored_ns > IDLE_SECONDS * 1e9:
                await self._store()

    @property
    def _silence_seconds(self) -> float:
        return (self._clock.monotonic_ns() - self._last_received_ns) / 1e9

    @property
    def _has_new_confirmation(self) -> bool:
        """Whether the consumer has confirmed changes that the slot still retains."""
        return self._slot.confirmed < min(self._state.flushed, self._decoder.positions.last_commit)

    async def _store(self) -> None:
        state, self._stored_ns = self._state, self._clock.monotonic_ns()
        confirmed = Timestamp(max(state.flushed, self._slot.confirmed))
        self._slot = await self._slots.confirm(state.slot, confirmed, self._decoder.positions, self._decoder.position)

    async def close(self) -> None:
        """Persist the last confirmation and release the slot."""
        try:
            if self._state.flushed > self._slot.confirmed:
                await self._store()
        except DatabaseError as error:
            log.info('replication slot "%s" will send some changes again: %s', self._slot.name, error.message)
        finally:
            self._decoder.close()
            self._slots.give_back(self._slot)
