"""The cluster's version, which says what nodes may send and store (docs/internals/upgrades.md). PURE.

    if host.gate.allows(NewCall.since):
        ...  # the new message, command or stored form

Only who sends or writes asks the gate. Who reads takes both forms, because it may learn of a raise late.
Invariant: no gate allows a version before the data directories of all members refuse the releases that lack it.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Final, NamedTuple

from shardforge.errors import QueryError


class ClusterVersion(IntEnum):
    """A version is named after the release that brings it.

    Its number is also that of the protocol between nodes, and of the data directory's format.
    """

    V0_6 = 6
    V0_7 = 7

    @property
    def label(self) -> str:
        """The version as people see it, such as "0.6"."""
        return self.name.removeprefix("V").replace("_", ".")


OLDEST: Final = min(ClusterVersion)
"""The version of the previous release. Nodes of this release work in no cluster that has an older one."""
NEWEST: Final = max(ClusterVersion)

type Age = tuple[int, int]
"""The place of an address book among those of all controllers. The larger, the newer."""


def knows(release: str, version: ClusterVersion) -> bool:
    """Whether a node of that release can work in a cluster of that version."""
    return _numbers(version.label) <= _numbers(release)


def newest_known_to(release: str) -> ClusterVersion:
    """The newest of these versions in which a member of that release can work."""
    return max((version for version in ClusterVersion if knows(release, version)), default=OLDEST)


def _numbers(release: str) -> tuple[int, ...]:
    return tuple(int(part) for part in release.split(".")[:2] if part.isdecimal())


class Declared(NamedTuple):
    """What a descriptor's field says of itself: `limit: Annotated[int, Declared(since, copied=True)] = -1`."""

    since: ClusterVersion
    """Before this version, only the field's default may be stored."""
    copied: bool
    """Whether a restored object, or one from a template database, keeps the value. If not, it gets the default."""
    is_ignorable: bool = False
    """Whether an earlier release may restore a backup without the field. If not, it refuses the backup."""


class VersionState(NamedTuple):
    """What a node keeps of the cluster's version on its disk."""

    version: ClusterVersion
    pinned: ClusterVersion
    """Releases that lack this version refuse the data directory. It is ahead of `version` during a raise."""
    pinned_at: Age = (0, 0)
    """The newest book that has asked for a pin ahead of `version`."""

    @classmethod
    def at(cls, version: ClusterVersion) -> VersionState:
        """The state outside a raise."""
        return cls(version, version)

    def after_hearing(self, version: int, proposed: int, age: Age) -> VersionState:
        """The state after a book of that age, which names the cluster's version and the one that is proposed, or 0.

        Only a newer book takes a pin back, because the book of a former controller may come late.
        """
        raised = ClusterVersion(max(self.version, version))
        asked = ClusterVersion(max(raised, min(proposed, NEWEST)))
        if age < self.pinned_at and self.pinned > raised:
            return VersionState(raised, max(self.pinned, asked), self.pinned_at)
        return VersionState(raised, asked, age) if asked > raised else VersionState.at(raised)


class VersionGate:
    """The cluster's version as one process knows it. It only rises."""

    def __init__(self, version: ClusterVersion = OLDEST) -> None:
        self.version = version

    def allows(self, since: ClusterVersion) -> bool:
        """Whether the forms that came with a version may be sent and stored."""
        return self.version >= since


def too_early(what: str, since: ClusterVersion) -> QueryError:
    """The refusal of a form that the cluster's version does not allow yet."""
    hint = "Finish the upgrade of all nodes, and reset cluster.hold_version."
    return QueryError(f"{what} cannot be used until the cluster's version is {since.label}", "55000", hint=hint)
