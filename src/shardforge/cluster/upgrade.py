"""When the cluster's version is raised. PURE.

The controller proposes a version when all members run a release that knows it. Each member then pins its data
directory, so that older releases refuse it. The version is raised when all have done so. If a member has gone back
before its pin, the proposal is withdrawn, and the others may go back again too.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from shardforge.cluster.members import Member, present
from shardforge.ids import NodeId
from shardforge.versions import OLDEST, Age, ClusterVersion, newest_known_to


class Stance(NamedTuple):
    """What a member says of itself."""

    release: str
    holds: bool = False
    """Whether `cluster.hold_version` is set there."""
    pinned_at: Age = (0, 0)


def agreed(members: Iterable[Member], stances: Mapping[NodeId, Stance], alive: Collection[NodeId]) -> ClusterVersion:
    """The newest version that all members accept. A silent one accepts none, as it may be going back."""
    versions = []
    for member in present(members):
        stance = stances.get(member.id)
        if stance is None or stance.holds or member.id not in alive:
            return OLDEST
        versions.append(newest_known_to(stance.release))
    return min(versions, default=OLDEST)


def all_pinned(members: Iterable[Member], stances: Mapping[NodeId, Stance], proposed_at: Age) -> bool:
    """Whether every member has pinned its directory for this proposal. An earlier pin may have been taken back."""
    return all(member.id in stances and stances[member.id].pinned_at >= proposed_at for member in present(members))
