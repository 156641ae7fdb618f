"""Defines the cluster version, which controls what nodes can send and store (docs/internals/upgrades.md). PURE.

Each process has a `VersionGate`, which code checks before it uses a new format:

    if host.gate.allows(NewCall.since):
        ...  # the new message, command or stored form

Only senders and writers check the gate. Readers accept both formats, because they may learn of a new version late.

The controller distributes the version in its *address book*, the list of members that every node stores. It raises the
version in two steps. First it proposes the new version, and each member *pins* its data directory to that version, so
that older releases refuse to open the directory. Only then is the version raised.

Invariant: no gate allows a version until every member's data directory rejects the releases that lack that version.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Final, NamedTuple

from shardforge.errors import QueryError


class ClusterVersion(IntEnum):
    """A cluster version, named after the release that introduced it.

    Its number is also the version of the peer protocol and of the data directory format.
    """

    V0_6 = 6
    V0_7 = 7

    @property
    def label(self) -> str:
        """The display form of the version, such as "0.6"."""
        return self.name.removeprefix("V").replace("_", ".")


OLDEST: Final = min(ClusterVersion)
"""The previous release's version. Nodes of this release cannot run in a cluster with an older version."""
NEWEST: Final = max(ClusterVersion)

type Age = tuple[int, int]
"""The position of an address book in the order of all books, across controllers. A larger value is newer."""


def knows(release: str, version: ClusterVersion) -> bool:
    """Whether a node of `release` can run in a cluster of `version`."""
    return _numbers(version.label) <= _numbers(release)


def newest_known_to(release: str) -> ClusterVersion:
    """Return the newest cluster version that a member of `release` supports."""
    return max((version for version in ClusterVersion if knows(release, version)), default=OLDEST)


def _numbers(release: str) -> tuple[int, ...]:
    return tuple(int(part) for part in release.split(".")[:2] if part.isdecimal())


class Declared(NamedTuple):
    """Version metadata of a descriptor field: `limit: Annotated[int, Declared(since, copied=True)] = -1`."""

    since: ClusterVersion
    """Before this version, only the field's default may be stored."""
    copied: bool
    """Whether an object that is restored, or copied from a template, keeps the value. If not, it gets the default."""
    is_ignorable: bool = False
    """Whether an earlier release can restore a backup by ignoring the field. If not, it rejects the backup."""


class VersionState(NamedTuple):
    """The cluster version state that a node persists."""

    version: ClusterVersion
    pinned: ClusterVersion
    """Releases that lack this version refuse to open the data directory.

    It exceeds `version` while that is being raised.
    """
    pinned_at: Age = (0, 0)
    """The `Age` of the newest address book that requested a pin above `version`."""

    @classmethod
    def at(cls, version: ClusterVersion) -> VersionState:
        """Return the state in which no raise is in progress."""
        return cls(version, version)

    def after_address_book(self, version: int, proposed: int, age: Age) -> VersionState:
        """Return the state after receiving an address book with the current and proposed (or 0) cluster versions.

        Only a newer book can withdraw a pin, because a former controller's book may arrive late.
        """
        raised = ClusterVersion(max(self.version, version))
        requested = ClusterVersion(max(raised, min(proposed, NEWEST)))
        if age < self.pinned_at and self.pinned > raised:
            return VersionState(raised, max(self.pinned, requested), self.pinned_at)
        return VersionState(raised, requested, age) if requested > raised else VersionState.at(raised)


class VersionGate:
    """The cluster version as one process knows it. It never decreases."""

    def __init__(self, version: ClusterVersion = OLDEST) -> None:
        self.version = version

    def allows(self, since: ClusterVersion) -> bool:
        """Whether the formats introduced in version `since` can be sent and stored."""
        return self.version >= since


def too_early(what: str, since: ClusterVersion) -> QueryError:
    """Return the error for a feature that the cluster version does not allow yet."""
    hint = "Finish the upgrade of all nodes, and reset cluster.hold_version."
    return QueryError(f"{what} cannot be used until the cluster's version is {since.label}", "55000", hint=hint)
