"""Handles a cluster whose version is older than the oldest that this release supports.

Such a cluster cannot have a rolling upgrade. All its nodes stop once, and then restart at the newest version.

Invariant: an outdated data directory is upgraded to the new format before any of its shards is opened.
"""

from __future__ import annotations

import asyncio
from typing import Final

from shardforge import __version__
from shardforge.errors import ConsensusError, DatabaseError, StorageError
from shardforge.node.membership.discovery import WHO
from shardforge.node.membership.join import Admission
from shardforge.server.peer.endpoint import Endpoint
from shardforge.storage.layout import DataDirectory
from shardforge.versions import NEWEST, OLDEST

_UPGRADE_PATH_HINT: Final = f"Run release {OLDEST.label} on all nodes until the cluster's version is {OLDEST.label}."


async def check_may_skip_versions(directory: DataDirectory, network: Endpoint, *, holds_version: bool) -> None:
    """Raise StorageError F0000 if an outdated directory must not be upgraded.

    The new format rules out a downgrade, so the upgrade is refused while a node of an older release is running, or
    `cluster.hold_version` is set. An older node that does not respond now is rejected later, when it connects.
    """
    problem = f'the cluster of data directory "{directory.path}" has a version before {OLDEST.label}'
    if holds_version:
        raise StorageError(
            f"{problem}, which release {__version__} cannot hold",
            "F0000",
            hint="Take cluster.hold_version out of the configuration. No older release opens the directory after that.",
        )
    known = directory.identity
    others = {node: at for node, at in zip(known.members, known.addresses, strict=False) if node != network.node}
    are_older = await asyncio.gather(*(_runs_older_release(network, address) for address in others.values()))
    if older := [node for node, is_older in zip(others, are_older, strict=True) if is_older]:
        raise StorageError(
            f"{problem}, and node {older[0]} still runs an older release",
            "F0000",
            hint=f"{_UPGRADE_PATH_HINT} Or stop all nodes, and then start all with release {__version__}.",
        )


async def _runs_older_release(network: Endpoint, address: str) -> bool:
    try:
        async with asyncio.timeout(WHO.seconds):
            hello = await network.hello_of(address)
    except DatabaseError, TimeoutError:
        return False
    return hello.cluster_id == network.cluster_id and hello.highest < NEWEST


def check_may_join(admission: Admission) -> None:
    """Raise ConsensusError 55000 if a controller of the previous release has admitted this node too early."""
    if admission.book.cluster_version < OLDEST:
        raise ConsensusError(
            f"release {__version__} cannot join a cluster whose version is before {OLDEST.label}",
            "55000",
            hint=f"Remove this node from it: shardforge cluster decommission --node {admission.node}."
            f" {_UPGRADE_PATH_HINT} Then join again.",
        )
