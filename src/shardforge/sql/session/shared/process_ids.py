"""Allocates the ids that pg_backend_pid() returns. Each encodes its node, so it is unique in the cluster.

`ids.node_of_session` decodes the node.
"""

from __future__ import annotations

from collections.abc import Container
from typing import Final

from shardforge.errors import NetworkError
from shardforge.ids import SESSION_NODES, SESSIONS_PER_NODE

_STALE_BIT: Final = SESSION_NODES * SESSIONS_PER_NODE
"""This bit is set in the ids of stale-read sessions.

A temporary schema is named after its session's id. A stale-read session sees the temporary schemas of ordinary sessions
in its catalog, so with an equal id it would treat one of them as its own.
"""
_STRIDE: Final = 4099
"""Each run of a process (incarnation) starts this many ids later, so that a restarted node does not reuse its ids."""


class ProcessIds:
    """Allocates the process ids of one instance."""

    def __init__(self, node: int = 1, incarnation: int = 1) -> None:
        """`incarnation` is 0 for an instance that serves stale reads."""
        self._node = node
        self._base = (node - 1) * SESSIONS_PER_NODE + (0 if incarnation else _STALE_BIT)
        self._last = max(incarnation - 1, 0) * _STRIDE
        self.reserved: set[int] = set()
        """Ids that must not be reused yet, because temporary schemas of earlier sessions are named after them."""

    def take(self, used: Container[int]) -> int:
        """Return an id for a new session, which is neither `used` nor reserved. Raises: 53300."""
        if self._node > SESSION_NODES:
            raise NetworkError(f"a node with an id above {SESSION_NODES} cannot accept clients", "53300")
        for _ in range(SESSIONS_PER_NODE):
            self._last = self._last % (SESSIONS_PER_NODE - 1) + 1
            number = self._base + self._last
            if number not in used and number not in self.reserved:
                return number
        raise NetworkError("sorry, too many clients already", "53300")
