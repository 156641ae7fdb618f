"""Simulates the connections that a logical replication subscriber opens to its publisher (the *upstream*).

A simulation has no external PostgreSQL server, so the cluster subscribes to one of its own databases. The connection
string is just the name of that database, and each connection goes to a random node.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from shardforge.errors import DatabaseError, NetworkError
from shardforge.server.pgwire.backend import message
from shardforge.sim.driver import Driver
from shardforge.sim.world import World

if TYPE_CHECKING:
    from shardforge.server.pgwire.connection import Connection

BATCH_MAX: Final = 20


class SimUpstreams:
    """Opens replication connections to the simulated nodes."""

    def __init__(self, world: World) -> None:
        self._world = world

    async def shown(self, connection: str) -> str:
        """Return the connection string unchanged, because it contains no secrets."""
        return connection

    async def connect(self, connection: str, application: str) -> SimUpstream:
        """Connect to a random node of the simulated world, after a delay."""
        world = self._world
        await asyncio.sleep(world.delay())
        accepted = world.random.choice(world.listeners)()
        if accepted is None:
            raise NetworkError("the node does not run", "08006")
        upstream = SimUpstream(accepted, world)
        try:
            await upstream.log_in(database=connection, replication="database")
        except (DatabaseError, asyncio.CancelledError) as error:
            upstream.close()
            raise _as_network_error(error) from None
        return upstream


def _as_network_error(error: BaseException) -> BaseException:
    return NetworkError(error.message, error.sqlstate) if isinstance(error, DatabaseError) else error


class SimUpstream(Driver):
    """A replication connection to a simulated node, which speaks PostgreSQL's protocol in memory."""

    version = 150000

    def __init__(self, connection: Connection, world: World) -> None:
        super().__init__(connection, world.random)
        self._world = world
        self._coming: asyncio.Task[tuple[bytes, bytes]] | None = None
        self._streams = False

    async def rows(self, command: str) -> list[list[str | None]]:
        """Run a simple query after a delay, and return its rows as text."""
        await asyncio.sleep(self._world.delay())
        try:
            rows, tag = await self._answer(message(b"Q", command.encode() + b"\0"))
        except DatabaseError as error:
            raise _as_network_error(error) from None
        self._streams = tag == "W"
        return [[None if value is None else str(value) for value in row] for row in rows]

    async def receive(self, seconds: float) -> list[bytes] | None:
        """Return a random number of stream messages (see `Upstream`), so that a transaction often spans
        several calls.
        """
        found: list[bytes] = []
        for _ in range(self._world.random.randint(1, BATCH_MAX)):
            pending_read = self._coming = self._coming or asyncio.create_task(self._next())
            await asyncio.wait({pending_read}, timeout=self._world.delay() + (0 if found else seconds))
            if not pending_read.done() or (found and (pending_read.exception() or pending_read.result()[0] != b"d")):
                break
            self._coming, (kind, body) = None, pending_read.result()
            if kind == b"E":
                raise _as_network_error(self.error_of(body))
            if kind == b"c":
                await self._answer(b"")
                return None
            found.append(body)
        return found

    def send(self, data: bytes, /) -> None:
        """Send a message on the replication stream. It is dropped if no stream is active."""
        if self._streams and not self.is_closing():
            self._connection.data_received(message(b"d", data))

    def close(self) -> None:
        """Close the connection, from either side."""
        super().close()
        if self._coming is not None:
            self._coming.add_done_callback(lambda task: task.cancelled() or task.exception())
