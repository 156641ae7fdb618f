"""The report that a node gives the controller, and the controller's other messages.

Every message is a msgspec array with room to grow at its end; what cannot be read is refused, never guessed.
"""

from __future__ import annotations

from itertools import count

import msgspec

from shardforge.cluster.events import Event, Offer
from shardforge.cluster.health import ReplicaState
from shardforge.cluster.members import Member
from shardforge.cluster.upgrade import Stance
from shardforge.cluster.usage import ProcessUse, ShardUse
from shardforge.ids import META_SHARD, NodeId, ShardId
from shardforge.node.meter import UNUSED, Meter
from shardforge.ports import Clock
from shardforge.raft.messages import ConfState
from shardforge.rpc.calls import Method
from shardforge.shard.host.host import MANY_REPLICAS
from shardforge.shard.host.rest import LULL_SECONDS, Lull
from shardforge.shard.replica.replica import Replica
from shardforge.shard.services import ShardServices
from shardforge.storage.space import Pressure, Space
from shardforge.txn.shards.shardmap import NOBODY
from shardforge.versions import OLDEST, Age

STATUS = Method("status", bytes, bytes)
"""Asks for the status document, as JSON; open to anybody."""
UPKEEP_RATE = 10.0
"""The nodes themselves send a shard fewer requests a second, when they ask for closed timestamps."""


class ShardReport(msgspec.Struct, frozen=True, array_like=True):
    """One replica, as its node sees it."""

    shard: ShardId
    term: int
    lead: NodeId
    """0: none is known."""
    applied: int
    last: int
    members: ConfState
    bytes: int = 0
    failure: str = ""
    match: dict[NodeId, int] = {}
    """A leader's: what each other member has acknowledged."""
    changing: bool = False
    """A leader's: whether a membership change may be under way."""
    use: ShardUse | None = None
    """A leader's, once it has led for a moment."""
    occupied: bool = False
    """A leader's: whether a load or a large transaction is under way."""
    tidying: bool = False
    """Whether it is being compacted, and will hold less soon."""
    copied_bytes: int = 0
    """The bytes that have arrived of the snapshot that it is pulling."""
    quarantine: str = ""
    """Why its rows may be wrong."""


class NodeReport(msgspec.Struct, frozen=True, array_like=True):
    """One node, as it sees itself."""

    node: NodeId
    address: str
    version: str
    shards: list[ShardReport]
    lag_ms: float = 0.0
    locality: str = ""
    damaged: dict[ShardId, str] = {}
    """Shards whose replicas there are damaged, also those that could not be opened and are not in `shards`."""
    pressure: int = 0
    """How full the disk is, as a `Pressure`."""
    free_bytes: int = 0
    disk_bytes: int = 0
    repaired: list[str] = []
    """Damage on its disk that cost nothing, since it started."""
    use: ProcessUse = ProcessUse()
    book: Age = (0, 0)
    """The age of the address book that it has."""
    holds_version: bool = False
    pinned_at: Age = (0, 0)
    """See `VersionState`. The pin is on its disk."""
    shard_room: int | None = None
    """How many more replicas its limit of open files has room for; None: any number, or it does not say."""
    edition: int = 0
    """A number that stays the same while its data shards sleep and their reports stay the same; else 0."""
    name: str = ""
    is_exposed: bool = False
    """Whether it listens beyond loopback, which its address need not show."""
    admits_anybody: bool = False
    """Whether security.require_cluster_key is off there."""
    events: list[Event] | None = None
    """Its answer to the poll's offer."""

    @property
    def meta_shard(self) -> list[ShardReport]:
        """The meta shard's report, if there is one. It comes first."""
        return [one for one in self.shards[:1] if one.shard == META_SHARD]

    @property
    def data_shards(self) -> list[ShardReport]:
        """The reports of the other shards."""
        return self.shards[len(self.meta_shard) :]

    def state_of(self, one: ShardReport) -> ReplicaState:
        """What counts for the health of one of its replicas."""
        return ReplicaState(one.applied, one.failure, self.damaged.get(one.shard, ""), one.last, one.quarantine)

    @property
    def stance(self) -> Stance:
        """What counts for a raise of the cluster's version."""
        return Stance(self.version, self.holds_version, self.pinned_at)

    @property
    def space(self) -> Space:
        """The room on the disk."""
        return Space(Pressure(self.pressure), self.free_bytes, self.disk_bytes)


class AddressBook(msgspec.Struct, frozen=True, array_like=True):
    """The members and their addresses, as the controller has them. The version grows within a meta shard's term."""

    version: int
    controller: NodeId
    nodes: list[tuple[NodeId, str]]
    observers: list[NodeId] = []
    """The nodes that never vote."""
    term: int = 0
    """The term in which the controller leads the meta shard. A book of an older term is out of date."""
    machines: dict[NodeId, NodeId] = {}
    """The first process of each further one's machine."""
    machines_ever: int = 0
    cluster_version: int = OLDEST
    proposed_version: int = 0
    """The version that the cluster gets when all members have pinned their directories; 0 outside a raise."""
    names: dict[NodeId, str] = {}

    @property
    def members(self) -> list[Member]:
        """The members, as far as the book tells of them."""
        return [
            Member(n, at, observer=n in self.observers, machine=self.machines.get(n), name=self.names.get(n, ""))
            for n, at in self.nodes
        ]

    @property
    def age(self) -> Age:
        """The larger, the newer."""
        return self.term, self.version


class Poll(msgspec.Struct, frozen=True, array_like=True):
    """The controller's question for a report. The book is large, so it goes only to a node that lacks it."""

    age: Age
    """That of the controller's book."""
    book: AddressBook | None
    edition: int = 0
    """That of the node's last report. An answer of the same edition leaves the data shards out."""
    events: Offer | None = None


class Drop(msgspec.Struct, frozen=True, array_like=True):
    """A replica that its group removed by the entry at `index`; one that has applied more was added again."""

    shard: ShardId
    index: int
    heir: ShardId = NOBODY
    """The shard that it became a part of, whatever it has applied."""


class Reporter:
    """Makes a node's reports. It looks at its data shards only now and then while all of them sleep."""

    def __init__(self, services: ShardServices, clock: Clock) -> None:
        self._host = services.host
        self._led = services.leaders.led
        self._clock = clock
        self._meter = Meter(services.host.node, clock)
        self.edition = 0
        """The `NodeReport.edition` of the last report."""
        self._editions = count(clock.wall_us())  # a process that starts again does not use its former numbers
        self._lull = Lull()
        self._still_lull = Lull(longest_seconds=LULL_SECONDS / 3)  # it comes before the other lull, and delays that
        self._data_shards: list[ShardReport] = []

    def report(self, address: str, version: str, locality: str) -> NodeReport:
        """The node's present report."""
        host, meter, meta = self._host, self._meter, self._host.find_meta()
        now = self._clock.monotonic_ns() / 1e9
        if self._still_lull.skips(now, host.stillness):
            meter.read_one(META_SHARD)
        else:
            meter.read({shard: leader.load for shard, leader in self._led.items()})
            self._look_at_data_shards(now)
        looks = host.slumber is None or host.has_found_damage  # else the host's own looks are enough
        damaged = {shard: damage.message for shard, damage in host.damaged().items()} if looks else {}
        shards = self._data_shards if meta is None else [self._of(meta, meter.shards), *self._data_shards]
        lag_ms, repaired = host.clockwork.lag_ms, list(host.repaired)
        return NodeReport(
            host.node, address, version, shards, lag_ms, locality, damaged, *host.space, repaired, meter.process
        )

    def _look_at_data_shards(self, now: float) -> None:
        slumber, uses = self._host.slumber, self._meter.shards
        replicas, asleep = self._host.replicas, self._host.sleep.led_since_us
        if len(replicas) >= MANY_REPLICAS:
            # Reads wake no group, but they are its load. The upkeep of many would pass for a load that is never steady.
            uses = {n: UNUSED if n in asleep and use.rate < UPKEEP_RATE else use for n, use in uses.items()}
            uses.pop(META_SHARD, None)
            if any(uses.get(shard) is not UNUSED for shard in asleep):
                self._still_lull.end()
        if self._lull.skips(now, slumber and (slumber, uses)):
            return
        shards = [self._of(replica, uses) for replica in replicas if replica.id != META_SHARD]
        if slumber is None:
            self.edition = 0
        elif not self.edition or shards != self._data_shards:
            self.edition = next(self._editions)
        self._data_shards = shards
        if any(one.tidying or one.occupied or one.failure for one in shards):
            self._lull.end()
            self._still_lull.end()

    def _of(self, replica: Replica, uses: dict[ShardId, ShardUse]) -> ShardReport:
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
