"""The process ids of sessions. Each names its node (`ids.node_of_session`), so it is unique in the cluster."""

from __future__ import annotations

from collections.abc import Container
from typing import Final

from shardforge.errors import NetworkError
from shardforge.ids import SESSION_NODES, SESSIONS_PER_NODE

_READS_PAST: Final = SESSION_NODES * SESSIONS_PER_NODE
"""This bit keeps sessions of stale reads from the temporary schemas of the others, which their catalog has too."""
_STRIDE: Final = 4099
"""Each incarnation counts from another place, so that a restarted node does not repeat its last ids at once."""


class ProcessIds:
    """The ids that one instance gives out."""

    def __init__(self, node: int = 1, incarnation: int = 1) -> None:
        """`incarnation` is 0 for an instance that serves stale reads."""
        self._node = node
        self._base = (node - 1) * SESSIONS_PER_NODE + (0 if incarnation else _READS_PAST)
        self._last = max(incarnation - 1, 0) * _STRIDE
        self.reserved: set[int] = set()
        """No new session gets these ids: temporary schemas of earlier sessions bear them."""

    def take(self, used: Container[int]) -> int:
        """An id for a new session. Raises: 53300."""
        if self._node > SESSION_NODES:
            raise NetworkError(f"a node with an id above {SESSION_NODES} takes no clients", "53300")
        for _ in range(SESSIONS_PER_NODE):
            self._last = self._last % (SESSIONS_PER_NODE - 1) + 1
            number = self._base + self._last
            if number not in used and number not in self.reserved:
                return number
        raise NetworkError("sorry, too many clients already", "53300")
