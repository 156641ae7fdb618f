"""Decides when the cluster version is raised after a rolling upgrade. PURE.

The controller proposes a version once all members run a release that supports it. Each member then *pins* its data
directory: it marks the directory so that older releases refuse to open it. The version is raised when all have done so.
If a member is downgraded before it has pinned, the proposal is withdrawn, and the others can be downgraded again too.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from shardforge.cluster.members import Member, present
from shardforge.ids import NodeId
from shardforge.versions import OLDEST, Age, ClusterVersion, newest_known_to


class Stance(NamedTuple):
    """A member's report of its upgrade state."""

    release: str
    holds: bool = False
    """Whether the member has `cluster.hold_version` set."""
    pinned_at: Age = (0, 0)


def agreed(members: Iterable[Member], stances: Mapping[NodeId, Stance], alive: Collection[NodeId]) -> ClusterVersion:
    """The newest version that all members accept. A silent member blocks any raise, since it may be downgrading."""
    versions = []
    for member in present(members):
        stance = stances.get(member.id)
        if stance is None or stance.holds or member.id not in alive:
            return OLDEST
        versions.append(newest_known_to(stance.release))
    return min(versions, default=OLDEST)


def all_pinned(members: Iterable[Member], stances: Mapping[NodeId, Stance], proposed_at: Age) -> bool:
    """Whether every member has pinned its directory for this proposal. An earlier pin may have been withdrawn."""
    return all(member.id in stances and stances[member.id].pinned_at >= proposed_at for member in present(members))
