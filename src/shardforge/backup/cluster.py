"""Defines the interface through which a backup or a restore calls a cluster.

`local` implements it in every node, and `shardforge.client` implements it over gRPC. A backup calls `hold`, then `read`
for each page of row versions, then `keep` and `release`. A restore calls `begin_restore`, then `write` for each page,
then `finish_restore`.

A *protected timestamp* is a named, expiring record that makes the cluster retain old row versions, or only deletions,
from that timestamp on. These records are also how the cluster remembers its backups. Each name starts with the id of
the backup destination (`place`):

    <place>           the last backup, from which the next one continues
    <place>=full      the last full backup
    <place>=newest    the newest backup, recorded before its manifest is written
    <place>+<suffix>  a backup attempt in progress
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple, Protocol

import msgspec
from msgspec.structs import replace

from shardforge import limits
from shardforge.backup.plan import Selection
from shardforge.ids import Timestamp
from shardforge.shard.timeline.horizon import ProtectedTimestamp
from shardforge.shard.timeline.timeline import Segment, Timeline
from shardforge.txn.feeds.history import Wanted
from shardforge.txn.feeds.protected_timestamps import SLOT_PREFIX

NO_WORKER = "53400"
"""The SQLSTATE with which a node rejects a page while all its workers are busy. The client keeps retrying."""
PROTECTION_SECONDS = limits.declare(__name__, "PROTECTION_SECONDS", 900.0, small=4.0)
"""How long old versions are retained for a backup that stops renewing its protected timestamp."""
NO_TIMESTAMP = Timestamp(0)
PAGE_BYTES = limits.declare(__name__, "PAGE_BYTES", 1 << 20, small=300)
"""A page ends with the pair that reaches this size."""


def full_protection(destination_id: str) -> str:
    """Return the name of the protected timestamp for the changes since a destination's last full backup."""
    return f"{destination_id}=full"


def newest_protection(destination_id: str) -> str:
    """Return the name under which the cluster records its newest backup, before the manifest is written."""
    return f"{destination_id}=newest"


def scheduled_protection(destination_id: str) -> str:
    """Return the name prefix of the protected timestamps of the controller's backup attempts."""
    return f"{destination_id}+scheduled-"


def beside_protection(destination_id: str) -> str:
    """Like `scheduled_protection`, for concurrent full backups, which outlast many incremental attempts."""
    return f"{scheduled_protection(destination_id)}full-"


def renewed(name: str, since: Timestamp, old: ProtectedTimestamp, new: ProtectedTimestamp) -> ProtectedTimestamp:
    """Combine an existing protected timestamp with the one that `Cluster.keep` requests.

    The result never releases a version that the destination still lacks. Several commands may work on one destination
    and finish in any order, so the caller may not know what is currently protected.
    """
    if name.endswith(newest_protection("")):
        return replace(new, timestamp=max(old.timestamp, new.timestamp))
    if re.search("[+=]", name) or not old.versions:
        return new
    if not new.versions:
        return old
    timestamp = new.timestamp if since <= old.timestamp else min(old.timestamp, new.timestamp)
    return replace(max(old, new, key=lambda row: row.expires_us), timestamp=timestamp)


class DestinationState(NamedTuple):
    """The cluster's view of the backups at one destination. Times are microseconds since 1970, or 0 for none."""

    place: str
    last_us: int
    full_us: int
    running: int
    continuous: bool


def backups_in(protected: Mapping[str, ProtectedTimestamp], timeline: Timeline) -> list[DestinationState]:
    """Return the state of each destination for which the cluster has a protected timestamp."""
    found = []
    for place in sorted({re.split("[+=]", name)[0] for name in protected if not name.startswith(SLOT_PREFIX)}):
        last, full = protected.get(place), protected.get(full_protection(place))
        rows = (last, protected.get(newest_protection(place)), full)
        times = [0 if one is None else timeline.time_of(one.timestamp) for one in rows]
        running = sum(name.startswith(f"{place}+") for name in protected)
        found.append(DestinationState(place, max(times), times[2], running, last is not None and last.versions))
    return found


class Held(msgspec.Struct, frozen=True):
    """The result of `Cluster.hold`: a new protected timestamp, and the cluster's records of earlier backups."""

    timestamp: Timestamp
    last: Timestamp
    """The timestamp of this cluster's last backup at the destination, from which the next can continue. 0 if none."""
    full: Timestamp
    """Like `last`, for the last full backup."""
    size_bytes: int
    """The approximate size of the cluster's data, counting each row once."""
    timeline: tuple[Segment, ...] = ()
    """The segments that map these three timestamps, and all between them, to wall-clock times."""
    cluster: str = ""
    """The cluster's id."""
    newest: Timestamp = Timestamp(0)
    """The timestamp of the newest backup that was recorded before its manifest was written. No backup is later."""
    keep_seconds: float = 0.0
    """The remaining time for which the cluster retains every change since `last`. 0 if it does not retain them."""


class Page(msgspec.Struct, frozen=True):
    """A batch of row versions in key order, in the store's encoding."""

    data: bytes
    """A list of (key, value) in MessagePack; empty when there are none."""
    count: int
    first: bytes
    last: bytes
    cursor: bytes
    """The cursor from which to continue. Empty if this is the last page."""
    passed: float
    """The approximate fraction of the stored data that has been scanned."""
    is_compressed: bool = False
    """Whether `data` is already compressed, like a backup block."""


class Landing(msgspec.Struct, frozen=True):
    """The result of `Cluster.begin_restore`: which data the restore still needs, and notices for the user."""

    spans: Sequence[tuple[bytes, bytes]]
    """The key spans to send, as they appear in the backup."""
    position: bytes
    """An earlier attempt has stored everything up to this key."""
    notices: Sequence[str]
    losses: Mapping[str, str] = {}
    """Maps the text of each notice that reports something omitted to its kind of loss (`omissions.Omitted`)."""


class Cluster(Protocol):
    """A running cluster. Every method can raise DatabaseError."""

    async def hold(self, name: str) -> Held:
        """Protect old versions from now on. `name` is the destination's id, a `+` and a suffix."""
        ...

    async def keep(
        self,
        name: str,
        timestamp: Timestamp,
        seconds: float,
        *,
        versions: bool,
        since: Timestamp = NO_TIMESTAMP,
        must_exist: bool = False,
    ) -> None:
        """Extend the protection of the versions from a timestamp on, or only of deletions if `versions` is false.

        If `name` is a destination's id, `since` is the timestamp from which the destination has every change. See
        `renewed`. With `must_exist`, raises 55000 unless a protected timestamp with that name exists.
        """
        ...

    async def release(self, name: str) -> None:
        """Release the protected timestamp with this name."""
        ...

    async def read(self, wanted: Wanted, cursor: bytes) -> Page:
        """Read the page of versions at `cursor`."""
        ...

    async def begin_restore(self, name: str, catalog: bytes, wanted: Selection) -> Landing:
        """Begin or resume the restore with this name. `catalog` holds the backup's catalog rows in MessagePack."""
        ...

    async def write(self, name: str, data: bytes, position: bytes) -> int:
        """Store a page and return its row count. `position` is the key up to which all data has been stored."""
        ...

    async def finish_restore(self, name: str) -> None:
        """Make everything that was restored visible atomically."""
        ...

    async def cancel_restore(self, name: str) -> None:
        """Remove what was restored, unless it is finished."""
        ...
