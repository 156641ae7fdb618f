"""Makes a stand-in leave the cluster once its machine no longer needs one (`cluster/reserving.py`).

Invariant: this ends no session. The stand-in first stops taking new clients, and asks to leave only after the last one
has disconnected. It then leaves like any node, so each replica is replaced before it is removed.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from shardforge.scheduler.jobs import Job, Lifetime

if TYPE_CHECKING:
    from shardforge.node.node import Node

TICK_SECONDS: Final = 0.5


class Retirement:
    """Watches the controller's reservations on behalf of one stand-in."""

    def __init__(self, node: Node) -> None:
        self.has_begun = False
        """Whether the stand-in takes no new clients."""
        self._node = node
        self._unwanted_ticks = 0

    def job(self) -> Job:
        """The job that checks whether the stand-in should leave."""
        return Job("stand-in", Lifetime.PROCESS, self._tick, TICK_SECONDS)

    async def _tick(self) -> None:
        node, reservations = self._node, self._node.reservations
        if reservations is None:
            return
        is_leaving = node.id not in reservations.stand_ins
        self._unwanted_ticks = 0 if node.machine in reservations.hosts else self._unwanted_ticks + 1
        # The cooldown outlasts a brief loss of the vote, such as the replacement of a corrupt replica.
        is_surplus = self._unwanted_ticks * TICK_SECONDS > node.live.now.sharding.rest_sec
        had_begun, self.has_begun = self.has_begun, is_leaving or is_surplus
        # Waiting for one more tick lets the clients arrive that were already on their way.
        if had_begun and is_surplus and not is_leaving and not node.server.client_count():
            await node.operations.leave(node.id)
