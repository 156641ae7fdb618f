"""Which nodes have a copy of the catalog, because they run statements of sessions that are held here (`sql.remote`).

Whoever changes the catalog is answered when each of them knows that its copy is old. A node that does not say so loses
its sessions: it cannot run a statement for them with definitions that are no more.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

from shardforge.errors import DatabaseError
from shardforge.ids import NodeId

log = logging.getLogger("shardforge.catalog")


async def _nobody(node: NodeId, term: int, position: int) -> None:
    """There are no other nodes."""


class Copies:
    """The copies of one leader term's catalog."""

    def __init__(self) -> None:
        self.tell: Callable[[NodeId, int, int], Awaitable[None]] = _nobody
        """Tells a node that a leader term's catalog has reached a position. Raises DatabaseError."""
        self._sessions: dict[NodeId, dict[object, Callable[[], None]]] = {}

    def __bool__(self) -> bool:
        return bool(self._sessions)

    def add(self, node: NodeId, session: object, hang_up: Callable[[], None]) -> None:
        """A node runs statements of a session; `hang_up` ends the connection to it."""
        self._sessions.setdefault(node, {})[session] = hang_up

    def remove(self, node: NodeId, session: object) -> None:
        """A node no longer runs statements of a session."""
        sessions = self._sessions.get(node, {})
        sessions.pop(session, None)
        if not sessions:
            self._sessions.pop(node, None)

    async def announce(self, term: int, position: int) -> None:
        """Return when nobody uses an older catalog any more."""
        await asyncio.gather(*[self.obeyed(node, self.tell(node, term, position)) for node in self._sessions])

    async def suggest(self, term: int, position: int) -> None:
        """As `announce`, where an older catalog gives the same answers: a silent node keeps its sessions."""

        async def tell(node: NodeId) -> None:
            try:
                await self.tell(node, term, position)
            except DatabaseError as error:
                log.debug("node %d does not hear of new statistics: %s", node, error)

        await asyncio.gather(*map(tell, self._sessions))

    async def obeyed(self, node: NodeId, call: Awaitable[None]) -> None:
        """Return when a node has answered a call, or has lost its sessions."""
        try:
            await call
        except DatabaseError as error:
            log.warning("node %d does not hear of DDL, and loses its sessions: %s", node, error)
            for hang_up in list(self._sessions.get(node, {}).values()):
                hang_up()
