"""Raises the cluster version on the controller, following the rules of `cluster.upgrade`.

The controller calls `step` in every round. Once all members support a newer version, it proposes that version in the
address book, which every poll distributes. Each member then *pins* its data directory, so that older releases refuse to
open it. When all have reported their pins, the controller stores the version in the meta shard and publishes it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence

from shardforge.cluster.members import Member
from shardforge.cluster.upgrade import Stance, agreed, all_pinned
from shardforge.ids import NodeId
from shardforge.node.membership.rows import MemberRows
from shardforge.versions import OLDEST, Age, ClusterVersion


class VersionRaiser:
    """One controller's version state. Its address books carry `version` and `proposed` to the members."""

    def __init__(self, rows: MemberRows, publish: Callable[[], Awaitable[None]], age: Callable[[], Age]) -> None:
        """`publish` issues a new address book, and `age` returns the age of the newest one."""
        self.version = OLDEST
        self.proposed: ClusterVersion | None = None
        self._rows = rows
        self._publish = publish
        self._age = age
        self._proposed_at: Age = (0, 0)
        self._decided = False
        """Whether writing the new version has been attempted.

        A failed write may still have committed, so the proposal can no longer be withdrawn.
        """

    @property
    def needed(self) -> ClusterVersion:
        """The version that a joining node must support."""
        return self.proposed or self.version

    async def step(
        self, members: Sequence[Member], stances: Mapping[NodeId, Stance], alive: Collection[NodeId]
    ) -> bool:
        """Propose, withdraw or raise a version. Returns whether it was raised.

        No node may join during the call. Raises DatabaseError.
        """
        accepted = agreed(members, stances, alive)
        wanted = accepted if accepted > self.version else None
        if wanted != self.proposed and not self._decided:
            term, number = self._age()
            self.proposed, self._proposed_at = wanted, (term, number + 1)
            await self._publish()
            return False
        if self.proposed is None or not (self._decided or all_pinned(members, stances, self._proposed_at)):
            return False
        self._decided = True
        await self._rows.put([], self.proposed)
        self.version, self.proposed, self._decided = self.proposed, None, False
        await self._publish()
        return True
