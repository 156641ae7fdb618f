"""Tests LISTEN and NOTIFY across nodes.

Transactions increment a counter and send its new value as a notification. Listeners on all nodes must receive the
values in commit order and without gaps, and must be able to read each value that they have received.
"""

from __future__ import annotations

import asyncio
from functools import partial
from itertools import combinations, count
from typing import NamedTuple

from shardforge.errors import QueryError
from shardforge.sim.clients import TIMEOUT_SECONDS, Client, rows_of
from shardforge.sql.session.session import Session
from shardforge.sql.session.shared.commit_order import HOLD_SECONDS

COUNTERS = 2
LISTEN_PROBABILITY = 0.2
"""The fraction of steps that listen."""
LISTEN_SECONDS_MAX = 0.4
POLL_SECONDS = 0.02


class Event(NamedTuple):
    """A notification of a counter's value.

    `echo` is 0 if its transaction incremented the counter. Otherwise the transaction only locked the counter, and
    `echo` is a unique number.
    """

    counter: int
    value: int
    echo: int


class _Listener:
    """The notifications that one session has received since its LISTEN."""

    def __init__(self) -> None:
        self.heard: list[Event] = []
        self.is_ended = False

    def wake(self) -> None:
        """Do nothing, because the session is polled."""

    def end(self, error: QueryError) -> None:
        """Record that the node has terminated the session."""
        self.is_ended = True


class Notifications:
    """Each counter has its own channel, and a row lock orders its commits."""

    def __init__(self) -> None:
        self._anomalies: list[str] = []
        self._listeners: list[_Listener] = []
        self._echoes = count(1)

    async def prepare(self, session: Session) -> None:
        """Create the counters, set to zero."""
        await session.execute("CREATE TABLE IF NOT EXISTS prices (id int PRIMARY KEY, n int NOT NULL)")
        await session.execute(
            f"INSERT INTO prices SELECT id, 0 FROM generate_series(1, {COUNTERS}) id ON CONFLICT DO NOTHING"
        )

    async def step(self, client: Client) -> None:
        """Listen for a while, or send a notification, with or without a write and over either kind of session."""
        if client.random.random() < LISTEN_PROBABILITY:
            await client.attempt(partial(self._listen, client.random.uniform(0, LISTEN_SECONDS_MAX)))
            return
        counter, echo = client.random.randint(1, COUNTERS), client.random.choice((0, 0, next(self._echoes)))
        if client.random.random() < 0.5:
            await client.attempt(partial(_notify, counter, echo))
        else:
            await client.visit(partial(_notify, counter, echo), TIMEOUT_SECONDS)

    async def _listen(self, seconds: float, session: Session) -> None:
        now = asyncio.get_running_loop().time
        began = now()
        listener = session.channels.receiver = _Listener()
        self._listeners.append(listener)
        for counter in range(1, COUNTERS + 1):
            await session.execute(f"LISTEN price{counter}")
        known = await _values(session)
        end = now() + seconds
        while now() < end and not listener.is_ended:
            await asyncio.sleep(POLL_SECONDS)
            events = [Event(*map(int, one.payload.split())) for one in session.channels.take()]
            listener.heard += events
            for event in events:
                # A gap is allowed after HOLD_SECONDS, when notifications stop waiting for an earlier undecided commit.
                if event.value > known[event.counter] + (not event.echo) and now() < began + HOLD_SECONDS:
                    self._anomalies.append(f"a listener that knew {known} has missed what came before {event}")
                known[event.counter] = max(known[event.counter], event.value)
            if events:
                seen = await _values(session)
                self._anomalies += [f"{one} is heard, and not seen" for one in events if seen[one.counter] < one.value]

    async def judge(self, session: Session) -> list[str]:
        """Check that each listener received each counter in order, and that all listeners agree on the
        overall order.
        """
        anomalies, histories = list(self._anomalies), [one.heard for one in self._listeners if one.heard]
        for received in histories:
            for counter in range(1, COUNTERS + 1):
                events = [one for one in received if one.counter == counter]
                if events != sorted(dict.fromkeys(events), key=lambda one: (one.value, one.echo > 0)):
                    anomalies.append(f"notifications are out of order: {events}")
        for first, second in combinations(histories, 2):
            both = set(first).intersection(second)
            if [one for one in first if one in both] != [one for one in second if one in both]:
                anomalies.append(f"two listeners disagree on the order: {first} and {second}")
        return anomalies


async def _values(session: Session) -> dict[int, int]:
    return {int(counter): int(value) for counter, value in await rows_of(session, "SELECT id, n FROM prices")}


async def _notify(counter: int, echo: int, session: Session) -> None:
    notify = f"pg_notify('price' || id, concat_ws(' ', id, n, {echo}))"
    if echo:
        locked = f"WITH locked AS MATERIALIZED (SELECT * FROM prices WHERE id = {counter} FOR UPDATE)"
        await session.execute(f"{locked} SELECT {notify} FROM locked")
    else:
        await session.execute(f"UPDATE prices SET n = n + 1 WHERE id = {counter} RETURNING {notify}")
