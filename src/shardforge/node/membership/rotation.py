"""Handles an operator's request to rotate the cluster key, the shared secret of the members.

A rotation has three numbered steps (`cluster.key`). This module stores the first one on the controller, and the
keyring's job performs the rest. The operator's command polls until the last step, its *goal*, has reached all members.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from shardforge.cluster.key import ClusterKey, begun, leaving, rotation_goal
from shardforge.cluster.members import present
from shardforge.errors import ConsensusError
from shardforge.ids import NodeId
from shardforge.node.agent import NodeAgent
from shardforge.node.controller.loop import ClusterController
from shardforge.node.keyring import Keyring
from shardforge.rpc.calls import Method
from shardforge.txn.store import Store
from shardforge.versions import ClusterVersion, too_early


class RotationProgress(msgspec.Struct, frozen=True, array_like=True):
    """The state of one request."""

    goal: int
    """The step at which the rotation ends."""
    done: bool = False
    obstacle: str = ""


ROTATE_KEY: Final = Method("key.rotate", int, RotationProgress, since=ClusterVersion.V0_7)
"""Takes 0 to start a rotation. The caller then polls with the returned goal until it is done, at any controller."""


def _check_closed(controller: ClusterController) -> None:
    """Raise 55000 if any member admits nodes without the key, because it would leak the new one."""
    for member in present(controller.members):
        if (report := controller.reports.get(member.id)) is not None and report.admits_anybody:
            raise ConsensusError(
                f"node {member.id} admits nodes without the cluster key, so a new key would lock nobody out",
                "55000",
                hint="Restart it with security.require_cluster_key = true first.",
            )


class KeyRotation:
    """Forwards a rotation request to the controller, or handles it on the controller."""

    def __init__(
        self,
        node: NodeId,
        keyring: Keyring,
        peering: NodeAgent,
        controller: Callable[[], ClusterController | None],
        store: Callable[[], Store | None],
    ) -> None:
        self._keyring = keyring
        self._node = node
        self._peering = peering
        self._controller = controller
        self._store = store
        peering.calls.answer(ROTATE_KEY, self._on_rotate)

    async def _on_rotate(self, goal: int) -> RotationProgress:
        keyring, controller, store = self._keyring, self._controller(), self._store()
        if not self._peering.gate.allows(ROTATE_KEY.since):
            raise too_early("rotation of the cluster key", ROTATE_KEY.since)
        if self._peering.controller_node() != self._node:  # checked second: an older release lacks the method
            return await self._peering.calls.to_controller(ROTATE_KEY, goal)
        if controller is None or store is None:
            raise ConsensusError("no node leads the cluster at present", hint="Try again in a moment.")
        _check_closed(controller)
        if 0 < goal <= keyring.distributed_step:
            return RotationProgress(goal, done=True)

        def begin(key: ClusterKey) -> ClusterKey:
            nonlocal goal
            goal = goal or rotation_goal(key)
            return begun(key, goal, controller.members, keyring.new_secret)

        try:
            key = await keyring.update(store.coordinator, begin)
        finally:
            keyring.changed.set()  # a failed commit may still have been applied
        if goal >= rotation_goal(key) and (nodes := leaving(controller.members)):
            return RotationProgress(goal, obstacle=f"node {nodes[0]} has yet to leave, and would get the new key")
        if nodes := keyring.awaited:
            return RotationProgress(goal, obstacle=f"node {nodes[0]} does not answer: start or decommission it")
        return RotationProgress(goal)
