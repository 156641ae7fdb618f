"""The interface through which a backup or a restore calls a cluster.

`local` answers it in any node, `shardforge.client` over gRPC.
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
from shardforge.txn.feeds.protected_timestamps import OF_SLOT

NO_WORKER = "53400"
"""The SQLSTATE of a page for which the node has no worker now. It is sent again until there is one."""
PROTECTION_SECONDS = limits.declare(__name__, "PROTECTION_SECONDS", 900.0, small=4.0)
"""How long old versions are kept for a backup that is not heard of."""
DELETIONS_SECONDS = 35 * 86400.0
"""How long deleted keys are remembered for the next backup."""
NO_TIMESTAMP = Timestamp(0)
PAGE_BYTES = limits.declare(__name__, "PAGE_BYTES", 1 << 20, small=300)
"""A page ends with the pair that reaches this."""


def full_protection(place: str) -> str:
    """The name under which is kept what has changed since the last full backup at a place."""
    return f"{place}=full"


def newest_protection(place: str) -> str:
    """The name under which the cluster notes its newest backup at a place, before the place has it."""
    return f"{place}=newest"


def scheduled_protection(place: str) -> str:
    """The beginning of the names under which the controller's attempts at a place keep what they read."""
    return f"{place}+scheduled-"


def beside_protection(place: str) -> str:
    """The same for its full backups beside the others, which outlast many of those."""
    return f"{scheduled_protection(place)}full-"


def renewed(name: str, since: Timestamp, old: ProtectedTimestamp, new: ProtectedTimestamp) -> ProtectedTimestamp:
    """The protection that `Cluster.keep` leaves where there was one. It gives up no version that a place still lacks.

    Several commands may work at one place, and end in any order. So the one that asks may not know what is kept.
    """
    if name.endswith(newest_protection("")):
        return replace(new, timestamp=max(old.timestamp, new.timestamp))
    if re.search("[+=]", name) or not old.versions:
        return new
    if not new.versions:
        return old
    timestamp = new.timestamp if since <= old.timestamp else min(old.timestamp, new.timestamp)
    return replace(max(old, new, key=lambda row: row.expires_us), timestamp=timestamp)


class PlaceState(NamedTuple):
    """The backups to one place that the cluster knows. Times are microseconds since 1970; 0: there is none."""

    place: str
    last_us: int
    full_us: int
    running: int
    continuous: bool


def backups_in(protected: Mapping[str, ProtectedTimestamp], timeline: Timeline) -> list[PlaceState]:
    """The places that the cluster keeps something for."""
    found = []
    for place in sorted({re.split("[+=]", name)[0] for name in protected if not name.startswith(OF_SLOT)}):
        last, full = protected.get(place), protected.get(full_protection(place))
        rows = (last, protected.get(newest_protection(place)), full)
        times = [0 if one is None else timeline.time_of(one.timestamp) for one in rows]
        running = sum(name.startswith(f"{place}+") for name in protected)
        found.append(PlaceState(place, max(times), times[2], running, last is not None and last.versions))
    return found


class Held(msgspec.Struct, frozen=True):
    """Old versions are kept from a timestamp on."""

    timestamp: Timestamp
    last: Timestamp
    """The backup of this cluster at the same place since which it knows what has changed; 0: none."""
    full: Timestamp
    """The same timestamp for the last full backup."""
    size_bytes: int
    """About how much the cluster holds, each row once."""
    timeline: tuple[Segment, ...] = ()
    """The segments that date the three timestamps, and all between them."""
    cluster: str = ""
    """The cluster's id."""
    newest: Timestamp = Timestamp(0)
    """No backup of this cluster at the place is later."""
    keep_seconds: float = 0.0
    """For how long it still keeps every change since `last`; 0: it does not keep them."""


class Page(msgspec.Struct, frozen=True):
    """Versions in the order of their keys, as the store keeps them."""

    data: bytes
    """A list of (key, value) in MessagePack; empty when there are none."""
    count: int
    first: bytes
    last: bytes
    cursor: bytes
    """The place from which to go on; empty: this was the last page."""
    passed: float
    """About which part of all that is stored has been looked at."""
    is_compressed: bool = False
    """Whether `data` is compressed already, as a block of a backup is."""


class Landing(msgspec.Struct, frozen=True):
    """A restore that takes data."""

    spans: Sequence[tuple[bytes, bytes]]
    """The spans whose keys are wanted, as the backup has them."""
    position: bytes
    """Everything up to this key is there, from an attempt before."""
    notices: Sequence[str]
    losses: Mapping[str, str] = {}
    """The kind of each notice that reports a loss."""


class Cluster(Protocol):
    """A running cluster. Each method raises DatabaseError."""

    async def hold(self, name: str) -> Held:
        """Keep old versions from now on, under a name: the place's, and what is behind a `+`."""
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
        """Keep the versions from a timestamp on for longer, or only what is deleted (`versions` False).

        Under a place's name, `since` says from when on the place has every change. See `renewed`.
        `must_exist`: raise 55000 unless something is kept under that name.
        """
        ...

    async def release(self, name: str) -> None:
        """Keep nothing more under that name."""
        ...

    async def read(self, wanted: Wanted, cursor: bytes) -> Page:
        """A page of versions."""
        ...

    async def begin_restore(self, name: str, catalog: bytes, wanted: Selection) -> Landing:
        """Begin, or go on with, the restore of that name. `catalog`: its rows, in MessagePack."""
        ...

    async def write(self, name: str, data: bytes, position: bytes) -> int:
        """Take a page, and return how many rows were stored. With it everything up to `position` is there."""
        ...

    async def finish_restore(self, name: str) -> None:
        """Let what was restored be seen, all of it at once."""
        ...

    async def cancel_restore(self, name: str) -> None:
        """Remove what was restored, unless it is finished."""
        ...
