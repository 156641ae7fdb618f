"""Implements each member's side of the controller protocol: reporting, and creating and removing replicas.

The controller (the meta shard's leader) polls every member for a report, and makes all decisions. The agent only
responds. A poll also carries the *address book*, which lists the members, their addresses and the cluster version. The
agent persists the book in the data directory, so that a restarted node can find the others before any of them contacts
it.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress

from msgspec.structs import replace

from shardforge import __version__
from shardforge.cluster.admission import is_exposed
from shardforge.cluster.events import Event, EventLog
from shardforge.config.live import LiveConfig
from shardforge.errors import StorageError
from shardforge.ids import NodeId, ShardId
from shardforge.node.link_watch import LinkWatch
from shardforge.node.memory_disk import MemoryDisk
from shardforge.node.reports import (
    AddressBook,
    Drop,
    NodeReport,
    Poll,
    Reporter,
)
from shardforge.ports import Blocking, Clock, Network
from shardforge.rpc.calls import NOTHING, Calls, Method
from shardforge.shard.disk.bootstrap import add_shards
from shardforge.shard.services import ShardServices
from shardforge.shard.state.descriptor import ShardDescriptor
from shardforge.storage.damage import DamageError
from shardforge.storage.files import failure
from shardforge.storage.layout import ClusterIdentity, DataDirectory
from shardforge.storage.open_files import no_room
from shardforge.txn.shards.shardmap import NOBODY
from shardforge.versions import Age, VersionState

CONTROLLER_TRUST_SECONDS = 3.0
"""How long a node without the meta shard assumes that the node that last polled it is still the controller."""

REPORT = Method("poll", Poll, NodeReport, 1.0)
"""Requests a node's report, and sends it the address book if its copy is outdated."""
CREATE = Method("create", list[ShardDescriptor], NOTHING, 10.0)
"""Asks a node to create empty replicas. The descriptors list no voters."""
DROP = Method("drop", list[Drop], NOTHING, 10.0)
"""Asks a node to remove replicas."""

log = logging.getLogger("shardforge.cluster")


class NodeAgent:
    """One node's interface to the controller and to the other members."""

    release = __version__

    def __init__(
        self,
        services: ShardServices,
        directory: DataDirectory | MemoryDisk,
        network: Network,
        blocking: Blocking,
        clock: Clock,
        address: Callable[[], str],
        live: LiveConfig,
    ) -> None:
        self.version = version = directory.version
        """The cluster version as this node knows it. It changes only after the new value is durable."""
        self.gate = services.host.gate
        self.timekeeper = services.timekeeper
        self._live = live
        self._is_exposed = is_exposed(live.now.cluster)
        self._written: VersionState | None = version
        """The version state on disk. None after a failed write, whose outcome is unknown."""
        self._version_lock = asyncio.Lock()
        self.book = AddressBook(0, NodeId(0), [])
        self._host = host = services.host
        self.events = EventLog(host.node)
        self._reporter = Reporter(services, clock)
        self._directory = directory
        self.network = network
        self._blocking = blocking
        self._clock = clock
        self.address = address
        """Returns the address at which other nodes reach this one."""
        self.locality = live.now.cluster.locality
        """This node's configured locality."""
        self.on_book: Callable[[], None] = lambda: None
        """Called when a controller sends a newer book. This is how a non-voting node learns of a new controller."""
        self._polled_at = 0.0
        self._started_at = clock.monotonic_ns() / 1e9
        known = directory.identity
        nodes = [(NodeId(node), address) for node, address in zip(known.members, known.addresses, strict=False)]
        self.learn(AddressBook(0, NodeId(0), nodes, [NodeId(node) for node in known.observers]))
        self.calls = Calls(host.node, host.detours, self.controller_node)
        """Makes calls to other nodes, and to this one."""
        self.link_watch = LinkWatch(services, lambda: self.book)
        self.calls.answer(REPORT, self._on_report)
        self.calls.answer(CREATE, self._on_create)
        self.calls.answer(DROP, self._on_drop)

    def report(self) -> NodeReport:
        """Build this node's current report."""
        report = self._reporter.report(self.address(), self.release, self.locality)
        holds = self._live.now.cluster.hold_version
        pinned_at, room = self.version.pinned_at, self._host.shard_room
        age, edition = self.book.age, self._reporter.edition
        return replace(
            report,
            book=age,
            holds_version=holds,
            pinned_at=pinned_at,
            shard_room=room,
            edition=edition,
            name=self._live.now.cluster.node_name,
            is_exposed=self._is_exposed,
            admits_anybody=not self._live.now.security.require_cluster_key,
        )

    async def report_from(self, node: NodeId, last: NodeReport | None) -> NodeReport:
        """Poll a node on behalf of the controller, and return its report. Raises DatabaseError.

        Afterwards the polled node has this node's address book, unless its own was newer. `last` is the polled node's
        previous report. It keeps the poll small: the book is omitted if the node already has it, and the node omits the
        reports of its data shards if they have not changed.
        """
        book = self.book
        if last is not None and last.book == book.age:
            report = await self._poll(node, book.age, None, last.edition)
            if last.edition and report.edition == last.edition:
                report = replace(report, shards=report.meta_shard + last.data_shards)
            if report.book >= book.age:  # otherwise the polled node has restarted, and needs the book
                return report
        return await self._poll(node, book.age, book, 0)

    async def _poll(self, node: NodeId, age: Age, book: AddressBook | None, edition: int) -> NodeReport:
        report = await self.calls.to(node, REPORT, Poll(age, book, edition, self.events.offer(node)))
        if report.events is not None:
            self.events.accept(node, report.events)
        return report

    def record_event(self, text: str) -> Event:
        """Log a cluster event, and add it to the event log."""
        log.info("%s", text)
        return self.events.record(self._clock.wall_us(), text)

    # ---- the address book ------------------------------------------------------------------------

    def learn(self, book: AddressBook) -> None:
        """Adopt an address book."""
        local_node = self._host.node
        before = dict(self.book.nodes)
        self.book = book
        for node, address in book.nodes:
            if node != local_node and before.get(node) != address:
                self.network.set_address(node, address)
        for node in before.keys() - dict(book.nodes).keys() - {local_node}:
            self.network.forget(node)
        machine = book.machines.get(local_node, local_node)
        self._host.fetch.siblings = [
            node for node, _ in book.nodes if node != local_node and book.machines.get(node, node) == machine
        ]

    async def keep(self) -> None:
        """Persist the address book for the next start."""
        await self.keep_version()
        directory = self._directory
        known = directory.identity
        nodes = sorted(self.book.nodes)
        identity = ClusterIdentity(
            known.cluster_id,
            known.name,
            tuple(n for n, _ in nodes),
            tuple(a for _, a in nodes),
            tuple(sorted(self.book.observers)),
        )
        if isinstance(directory, MemoryDisk):
            directory.identity = identity
        elif identity != known:
            await self._blocking.run(lambda: directory.write_identity(identity))

    async def keep_version(self) -> None:
        """Persist the book's cluster version, and only then activate it. Raises StorageError."""
        async with self._version_lock:
            book, directory = self.book, self._directory
            if not book.term:  # the book did not come from a controller
                return
            state = self.version.after_address_book(book.cluster_version, book.proposed_version, book.age)
            if isinstance(directory, MemoryDisk):
                directory.version = state
            elif state != self._written:
                self._written = None
                await self._blocking.run(lambda: directory.write_version(state))
                self._written = state
            self.version, self.gate.version = state, state.version

    def controller_node(self) -> NodeId | None:
        """The presumed controller: the meta shard's leader, or else the node that last polled this one."""
        meta = self._host.find_meta()
        if meta is not None and self._host.node in meta.group.members.voters:
            return meta.group.lead
        if self._clock.monotonic_ns() / 1e9 - self._polled_at < CONTROLLER_TRUST_SECONDS:
            return self.book.controller
        return None

    @property
    def seconds_since_poll(self) -> float:
        """The seconds since a controller last polled this node, or since it started if none has."""
        return self._clock.monotonic_ns() / 1e9 - max(self._polled_at, self._started_at)

    # ---- requests from the controller ------------------------------------------------------------

    async def _on_report(self, poll: Poll) -> NodeReport:
        events = None if poll.events is None else self.events.answer(poll.events)
        report = await self._report_for(poll)
        return report if events is None else replace(report, events=events)

    async def _report_for(self, poll: Poll) -> NodeReport:
        book = self.book if poll.book is None and poll.age == self.book.age else poll.book
        if book is None:
            return self.report()
        if book.term >= self.book.term:  # a former controller's poll may arrive late
            self._polled_at = self._clock.monotonic_ns() / 1e9
        if book.age > self.book.age:
            self.learn(book)
            self.on_book()
            await self.keep()
        else:
            with suppress(StorageError):  # retry a write that failed when the book arrived
                await self.keep_version()
        report = self.report()
        return replace(report, shards=report.meta_shard) if poll.edition and poll.edition == report.edition else report

    async def _on_create(self, shards: list[ShardDescriptor]) -> None:
        """Create empty replicas of the shards that this node lacks. Raises StorageError."""
        local_ids = {replica.id for replica in self._host.replicas}
        if damaged := [shard.id for shard in shards if shard.id in self._host.lost]:
            raise StorageError(f"damaged replicas of shards {damaged} are still here", "55000")
        missing = [shard for shard in shards if shard.id not in local_ids and not shard.voters]
        for shard in missing:
            if any(replica.descriptor.span.overlaps(*_bounds(shard)) for replica in self._host.live):
                # A local replica has yet to apply the split, which will create this one.
                raise StorageError(f"the keys of shard {shard.id} are in another shard here", "55000")
        if (room := self._host.shard_room) is not None and len(missing) > room:
            raise no_room([self._host.node])
        directory = self._directory
        try:
            if isinstance(directory, DataDirectory):
                await self._blocking.run(lambda: add_shards(directory, missing))
            self._host.adopt(missing)
        except OSError as error:
            raise failure(error, "make room for a replica") from error
        if missing:  # the controller may request a replica that a split has already created
            log.info("this node was given replicas of shards %s", [shard.id for shard in missing])

    async def _on_drop(self, drops: list[Drop]) -> None:
        """Delete replicas that were removed from their groups, or whose shards were merged. Raises StorageError."""
        refusal: StorageError | None = None
        for drop in drops:
            replica = self._host.find(drop.shard)
            if replica is None:
                if drop.shard in self._host.lost:
                    await self._remove(drop.shard)
                continue
            if drop.heir != NOBODY:
                if not self._can_drop_merged(drop):
                    refusal = StorageError(f"shard {drop.shard} still holds its keys here", "55000")
                    continue
            elif replica.machine.applied > drop.index:
                refusal = StorageError(f"shard {drop.shard} was given to this node again", "55000")
                continue
            await self._remove(drop.shard, ended=drop.heir != NOBODY)
            log.info("the replica of shard %d was removed", drop.shard)
        if refusal is not None:
            raise refusal

    def _can_drop_merged(self, drop: Drop) -> bool:
        """Whether the replica of a merged shard can be deleted.

        It can once a local replica has durably recorded the merge, or if this node has no replica of the absorbing
        shard.
        """
        absorbers = [one for one in self._host.replicas if drop.shard in one.descriptor.absorbed]
        if absorbers:
            return all(replica.recorded for replica in absorbers)
        return self._host.find(drop.heir) is None

    async def _remove(self, shard: ShardId, *, ended: bool = False) -> None:
        damage = self._host.damaged().get(shard)
        await self._host.drop(shard)
        try:
            await self._remove_files(shard, damage, ended=ended)
        except OSError as error:  # the request is repeated until the disk works again
            storage_error = failure(error, f"remove the replica of shard {shard}")
            self._host.lost[shard] = damage or DamageError(storage_error.message)
            raise storage_error from error
        self._host.lost.pop(shard, None)

    async def _remove_files(self, shard: ShardId, damage: DamageError | None, *, ended: bool) -> None:
        directory = self._directory
        if isinstance(directory, MemoryDisk):
            directory.shards.pop(shard, None)
            return
        if not ended:
            # Do this first. Otherwise the node that created the cluster, once it has no shards left, would create a
            # new, empty cluster at its next start.
            await self._blocking.run(directory.clear_founder)
        if damage is None:
            await self._blocking.run(lambda: directory.remove_shard(shard))
        else:
            saved_path = await self._blocking.run(lambda: directory.put_aside(shard, str(damage)))
            log.info("the damaged files of shard %d are in %s", shard, saved_path)


def _bounds(shard: ShardDescriptor) -> tuple[bytes, bytes]:
    return shard.span.start, shard.span.end
