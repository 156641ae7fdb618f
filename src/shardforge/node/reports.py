"""Defines the report that a node sends to the controller, and the controller's other messages.

The controller (the meta shard's leader) sends each node a `Poll`, and the node responds with a `NodeReport`, which its
`Reporter` builds. An idle shard *sleeps*: its Raft group stops ticking. While all of a node's data shards sleep, their
reports are numbered by an *edition*, and are not sent again until they change.

Every message is a msgspec array that can be extended by appending fields. A message that cannot be decoded is rejected,
never guessed at.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import count

import msgspec

from shardforge.cluster.events import Event, Offer
from shardforge.cluster.health import ReplicaState
from shardforge.cluster.members import Member, machines_ever, present
from shardforge.cluster.reserving import Reservations
from shardforge.cluster.upgrade import Stance
from shardforge.cluster.usage import ProcessUse, ShardUse
from shardforge.ids import META_SHARD, NodeId, ShardId
from shardforge.node.meter import UNUSED, Meter
from shardforge.ports import Clock
from shardforge.raft.messages import ConfState
from shardforge.rpc.calls import Method
from shardforge.shard.host.host import MANY_REPLICAS
from shardforge.shard.host.idle import SKIP_SECONDS_MAX, IdleSkipper
from shardforge.shard.replica.replica import Replica
from shardforge.shard.services import ShardServices
from shardforge.storage.space import Pressure, Space
from shardforge.txn.shards.shardmap import NOBODY
from shardforge.versions import OLDEST, Age

STATUS = Method("status", bytes, bytes)
"""Requests the status document, as JSON. Callers that are not members can use it too."""
UPKEEP_RATE = 10.0
"""An upper bound on the requests per second that a shard gets from the background polling of `stale_reads`."""


class ShardReport(msgspec.Struct, frozen=True, array_like=True):
    """The state of one replica, as its node reports it."""

    shard: ShardId
    term: int
    lead: NodeId
    """The leader, or 0 if none is known."""
    applied: int
    last: int
    members: ConfState
    bytes: int = 0
    failure: str = ""
    match: dict[NodeId, int] = {}
    """Leader only: the index that each other member has acknowledged."""
    changing: bool = False
    """Leader only: whether a membership change may be in progress."""
    use: ShardUse | None = None
    """Leader only: the shard's load, once it has led for long enough to measure it."""
    occupied: bool = False
    """Leader only: whether a bulk load or a large transaction is in progress."""
    tidying: bool = False
    """Whether the replica is being compacted, and will soon be smaller."""
    copied_bytes: int = 0
    """The bytes received so far of the snapshot that it is fetching."""
    quarantine: str = ""
    """The reason for its quarantine, which means that its rows may be wrong."""


class NodeReport(msgspec.Struct, frozen=True, array_like=True):
    """A node's report of its own state."""

    node: NodeId
    address: str
    version: str
    shards: list[ShardReport]
    lag_ms: float = 0.0
    locality: str = ""
    damaged: dict[ShardId, str] = {}
    """The shards whose replicas are corrupt, including those that could not be opened and are not in `shards`."""
    pressure: int = 0
    """How full the disk is, as a `Pressure`."""
    free_bytes: int = 0
    disk_bytes: int = 0
    repaired: list[str] = []
    """Corruption on its disk that was repaired without any loss since it started."""
    use: ProcessUse = ProcessUse()
    book: Age = (0, 0)
    """The `AddressBook.age` of the node's copy of the address book."""
    holds_version: bool = False
    pinned_at: Age = (0, 0)
    """The age of the address book for which the node *pinned* its data directory (see `VersionState`).

    Pinning durably prepares the directory for a new cluster version, so that older releases refuse to open it.
    """
    shard_room: int | None = None
    """How many more replicas fit in its open file limit. None if there is no limit or the node does not report it."""
    edition: int = 0
    """A version number of the data shards' reports, which changes when they do. 0 while any data shard is awake."""
    name: str = ""
    is_exposed: bool = False
    """Whether it listens beyond loopback, which its address may not reveal."""
    admits_anybody: bool = False
    """Whether it has security.require_cluster_key turned off."""
    events: list[Event] | None = None
    """The node's whole event log if it still differs from the controller's after the poll, otherwise None."""

    @property
    def meta_shard(self) -> list[ShardReport]:
        """The meta shard's report, if there is one. It comes first."""
        return [one for one in self.shards[:1] if one.shard == META_SHARD]

    @property
    def data_shards(self) -> list[ShardReport]:
        """The reports of the other shards."""
        return self.shards[len(self.meta_shard) :]

    def state_of(self, one: ShardReport) -> ReplicaState:
        """The inputs to the health check of one of its replicas."""
        return ReplicaState(one.applied, one.failure, self.damaged.get(one.shard, ""), one.last, one.quarantine)

    @property
    def stance(self) -> Stance:
        """The inputs to the decision to raise the cluster version."""
        return Stance(self.version, self.holds_version, self.pinned_at)

    @property
    def space(self) -> Space:
        """The free space on the node's disk."""
        return Space(Pressure(self.pressure), self.free_bytes, self.disk_bytes)


class AddressBook(msgspec.Struct, frozen=True, array_like=True):
    """The controller's list of the members and their addresses. `version` increases within a meta shard term."""

    version: int
    controller: NodeId
    nodes: list[tuple[NodeId, str]]
    observers: list[NodeId] = []
    """The nodes that never vote."""
    term: int = 0
    """The term in which the controller leads the meta shard. A book of an older term is out of date."""
    machines: dict[NodeId, NodeId] = {}
    """For machines that run several processes: maps each of the other processes to the machine's first one."""
    machines_ever: int = 0
    cluster_version: int = OLDEST
    proposed_version: int = 0
    """The proposed next cluster version, or 0 if no upgrade is in progress.

    It takes effect once all members have pinned their directories, so that older releases refuse to open them.
    """
    names: dict[NodeId, str] = {}
    reservations: Reservations | None = None
    """None if the book was read from disk, or if the controller runs release 0.6."""

    @classmethod
    def listing(cls, members: Sequence[Member], controller: NodeId, age: Age) -> AddressBook:
        """Build a book from the members' rows."""
        listed, (term, version) = present(members), age
        return cls(
            version,
            controller,
            [(member.id, member.address) for member in listed],
            [member.id for member in listed if member.observer],
            term,
            {member.id: member.machine for member in listed if member.machine},
            machines_ever(members),
            names={member.id: member.name for member in listed if member.name},
        )

    @property
    def members(self) -> list[Member]:
        """The members, with only the fields that the book contains."""
        return [
            Member(n, at, observer=n in self.observers, machine=self.machines.get(n), name=self.names.get(n, ""))
            for n, at in self.nodes
        ]

    @property
    def age(self) -> Age:
        """Orders books. A larger value is newer."""
        return self.term, self.version


class Poll(msgspec.Struct, frozen=True, array_like=True):
    """The controller's request for a report. The book is large, so it is sent only to a node that lacks it."""

    age: Age
    """The age of the controller's book."""
    book: AddressBook | None
    edition: int = 0
    """The edition of the node's last report. A response with the same edition omits the data shards."""
    events: Offer | None = None


class Drop(msgspec.Struct, frozen=True, array_like=True):
    """A request to delete a replica whose node was not a member of the group as of log `index`.

    If the replica has applied a later entry, it was added to the group again, and is kept.
    """

    shard: ShardId
    index: int
    heir: ShardId = NOBODY
    """The shard that it was merged into. If set, the replica's applied index is irrelevant."""


class Reporter:
    """Builds a node's reports. While all data shards sleep, it examines them only occasionally."""

    def __init__(self, services: ShardServices, clock: Clock) -> None:
        self._host = services.host
        self._led = services.leaders.led
        self._clock = clock
        self._meter = Meter(services.host.node, clock)
        self.edition = 0
        """The `NodeReport.edition` of the last report."""
        self._editions = count(clock.wall_us())  # a restarted process must not reuse its earlier numbers
        self._idle_skipper = IdleSkipper()
        self._still_skipper = IdleSkipper(
            longest_seconds=SKIP_SECONDS_MAX / 3
        )  # shorter, as it is checked first and delays `_idle_skipper`
        self._data_shards: list[ShardReport] = []

    def report(self, address: str, version: str, locality: str) -> NodeReport:
        """Build the node's current report."""
        host, meter, meta = self._host, self._meter, self._host.find_meta()
        now = self._clock.monotonic_ns() / 1e9
        if self._still_skipper.skips(now, host.stillness):
            meter.read_one(META_SHARD)
        else:
            meter.read({shard: leader.load for shard, leader in self._led.items()})
            self._refresh_data_shards(now)
        checks_damage = host.slumber is None or host.has_found_damage  # otherwise the host's own checks suffice
        damaged = {shard: damage.message for shard, damage in host.damaged().items()} if checks_damage else {}
        shards = self._data_shards if meta is None else [self._shard_report(meta, meter.shards), *self._data_shards]
        lag_ms, repaired = host.clockwork.lag_ms, list(host.repaired)
        return NodeReport(
            host.node, address, version, shards, lag_ms, locality, damaged, *host.space, repaired, meter.process
        )

    def _refresh_data_shards(self, now: float) -> None:
        slumber, uses = self._host.slumber, self._meter.shards
        replicas, asleep = self._host.replicas, self._host.sleep.led_since_us
        if len(replicas) >= MANY_REPLICAS:
            # A sleeping shard can still serve reads, which count as load. Ignore rates as low as those of background
            # polling, which over many shards would look like unsteady load.
            uses = {n: UNUSED if n in asleep and use.rate < UPKEEP_RATE else use for n, use in uses.items()}
            uses.pop(META_SHARD, None)
            if any(uses.get(shard) is not UNUSED for shard in asleep):
                self._still_skipper.end()
        if self._idle_skipper.skips(now, slumber and (slumber, uses)):
            return
        shards = [self._shard_report(replica, uses) for replica in replicas if replica.id != META_SHARD]
        if slumber is None:
            self.edition = 0
        elif not self.edition or shards != self._data_shards:
            self.edition = next(self._editions)
        self._data_shards = shards
        if any(one.tidying or one.occupied or one.failure for one in shards):
            self._idle_skipper.end()
            self._still_skipper.end()

    def _shard_report(self, replica: Replica, uses: dict[ShardId, ShardUse]) -> ShardReport:
        return ShardReport(
            replica.id,
            replica.group.term,
            replica.group.lead or NodeId(0),
            replica.machine.applied,
            replica.group.last_index,
            replica.group.members,
            replica.machine.size_bytes,
            str(replica.failure or replica.machine.room.missing or ""),
            replica.group.followers() if replica.group.is_leader else {},
            replica.group.changing_members,
            uses.get(replica.id),
            replica.id in self._led and self._led[replica.id].occupied,
            replica.compactions.busy,
            self._host.fetch.pulled.get(replica.id, 0),
            replica.files.quarantine,
        )
