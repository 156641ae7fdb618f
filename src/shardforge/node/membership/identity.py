"""Loads a node's identity from its data directory, or obtains one by founding or joining a cluster.

The identity consists of the node's id and its cluster's id and name. `Node` calls `open` first. If that finds no
identity, `arrival` decides between `found` and `join`, both of which persist the new identity and the cluster key.

Invariant: a node's identity comes from its data directory, regardless of the configuration and the seeds. The directory
stays locked for as long as the node runs.
"""

from __future__ import annotations

import asyncio
import logging
import uuid
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import astuple, replace

from shardforge import __version__, unpatched
from shardforge.cluster.claims import Record
from shardforge.cluster.key import SECRET_BYTES, ClusterKey
from shardforge.config import Config
from shardforge.errors import ConsensusError, NetworkError, StorageError
from shardforge.ids import META_SHARD, NodeId
from shardforge.node.environment import Environment
from shardforge.node.logs import NodeLogs
from shardforge.node.membership.discovery import JOIN_SECONDS
from shardforge.node.membership.join import PAUSE_SECONDS, Admission, JoinRequest, join
from shardforge.node.membership.outdated import check_may_join, check_may_skip_versions
from shardforge.node.membership.record import SupersededError, files_identity, read_record, write_record
from shardforge.node.memory_disk import MemoryDisk
from shardforge.node.reports import AddressBook
from shardforge.ports import Blocking
from shardforge.server.peer.endpoint import Endpoint
from shardforge.shard.disk.files import metadata_of
from shardforge.shard.state.descriptor import ShardDescriptor, initial_shards
from shardforge.storage.damage import DamageError
from shardforge.storage.files import Files
from shardforge.storage.join_token import load_or_store_token, remove_token
from shardforge.storage.layout import ClusterIdentity, DataDirectory, NodeIdentity
from shardforge.storage.lost_identity import rebuild_identity
from shardforge.storage.process_folders import additional_folders, number_of, require_single_process
from shardforge.txn.hosts import files_in_memory
from shardforge.versions import NEWEST, ClusterVersion, VersionState

log = logging.getLogger("shardforge.node")


class Founding(NamedTuple):
    """The cluster that a new node founds.

    By default it is the only member. Tests and the simulator start with several.
    """

    cluster_id: str = ""
    nodes: Mapping[int, str] = {}
    """The nodes' addresses, by id."""
    key: ClusterKey | None = None
    """The cluster key, if all nodes hold it from the start."""
    observers: Collection[NodeId] = ()
    machines: Mapping[NodeId, NodeId] = {}
    """For machines that run several processes: maps each of the other processes to the machine's first one."""
    shards: Sequence[ShardDescriptor] = ()
    """The initial shards with their voters. If empty, the configured shards are created with all nodes as voters."""
    version: ClusterVersion = NEWEST

    @property
    def addresses(self) -> dict[NodeId, str]:
        """`nodes`, with the keys typed as node ids."""
        return {NodeId(node): address for node, address in self.nodes.items()}


class LocalIdentity:
    """A node's id and key, as stored on its disk and presented on the network. `directory` is None in memory."""

    def __init__(
        self,
        config: Config,
        environment: Environment,
        seeds: Sequence[str],
        founding: Founding,
        machine: NodeId | None,
        logs: NodeLogs,
    ) -> None:
        """`seeds` are addresses of members. `machine` is this machine's first process, or None if this is the first."""
        self.seeds = seeds
        self.configured_address = config.cluster.advertise_address or config.cluster.bind_address
        self.founding = founding
        self._environment = environment
        self._files = environment.files
        self._logs = logs
        self.id = NodeId(config.cluster.node_number or 1)
        self.directory: DataDirectory | None = None
        self.book: AddressBook | None = None
        """The address book that this node received if it has just joined or founded the cluster."""
        self.key = ClusterKey()
        self._config = config
        self.machine = machine
        self._closers: list[Callable[[], None]] = []

    @property
    def _path(self) -> Path | None:
        if self._config.storage.engine == "memory" and self._environment.engines is None:
            return None
        return Path(self._config.cluster.data_directory)

    @property
    def disk(self) -> DataDirectory | MemoryDisk:
        """The data directory, or its in-memory replacement."""
        return self.directory or self._environment.disk

    @property
    def process(self) -> int:
        """The number of this process on its machine."""
        return 1 if self.machine is None else number_of(Path(self._config.cluster.data_directory), self._files)

    @property
    def first_voters(self) -> list[NodeId]:
        """The voters of the shards that a founder creates."""
        return sorted(self.founding.addresses) or [self.id]

    async def open(self, network: Endpoint, blocking: Blocking) -> NodeIdentity | None:
        """Lock the disk and return the node's identity, or None if it must ask other nodes. Raises DatabaseError."""
        self.network, self.blocking = network, blocking
        network.cluster_version = lambda: self.disk.version.version
        known, record = await self._load_identity(), read_record(self.disk)
        if record.superseded:
            raise SupersededError(record.superseded)
        if self._environment.siblings is None and self.directory is not None:
            require_single_process(self.directory.path, self._files)
        network.claims.own, network.claims.holds = record.claim, known is None
        self._show("" if known is None else known.cluster_id)
        await self._update_format()
        joins = self.seeds or self._config.cluster.await_join
        if known is None and not joins and self._environment.listening_since is None:
            return self.found()
        return known

    def _show(self, cluster_id: str) -> None:
        """Set the identity that the network presents: this node of `cluster_id`, or a non-member if that is empty."""
        self.network.node, self.network.cluster_id = self.id if cluster_id else NodeId(0), cluster_id
        key, required = self.key, self._config.security.require_cluster_key
        self.network.use_key(
            replace(key, required=key.required and required) if required or cluster_id else ClusterKey()
        )

    async def persist_key(self, key: ClusterKey) -> None:
        """Persist a cluster key, and then start using it."""
        disk = self.disk
        if isinstance(disk, MemoryDisk):
            disk.key = key
        else:
            await self.blocking.run(lambda: disk.write_key(*astuple(key)))
        self.key = key
        self._show(self.network.cluster_id)

    async def persist_record(self, record: Record) -> None:
        """Persist the record of which process may use this node id (`cluster.claims`). Raises StorageError."""
        await self.blocking.run(lambda: write_record(self.disk, record))

    async def _load_identity(self) -> NodeIdentity | None:
        if (memory := self._environment.disk).node is not None:
            self.id, self.key = NodeId(memory.node.node_id), memory.key
            return memory.node
        path, cluster = self._path, self._config.cluster
        repair_note = (
            "" if path is None else rebuild_identity(path, cluster.name_used, cluster.node_number, self._files)
        )
        known = None if path is None else DataDirectory.known(path, self._files)
        self.key = ClusterKey() if known is None else _stored_key(path, self._files)
        if not self.key.secret:
            self.key = replace(await self._environment.read_key(self._config.security), required=self.key.required)
        if path is None or known is None:
            return None
        if not cluster.node_number:
            self.id = NodeId(known.node_id)
        directory = self._open(path, known.cluster_name, "")
        if repair_note:
            directory.repaired.append(repair_note)
        if cluster.observer and self.id not in directory.identity.observers:
            log.warning("node %d did not join as an observer: cluster.observer changes nothing", self.id)
        return directory.node

    async def _update_format(self) -> None:
        """Upgrade an outdated data directory to the newest format. Raises StorageError if that is not allowed."""
        directory = self.directory
        if directory is not None and directory.is_outdated:
            await check_may_skip_versions(directory, self.network, holds_version=self._config.cluster.hold_version)
            directory.write_version(directory.version)
            log.info("the data directory has cluster version %s now, and older releases refuse it", NEWEST.label)

    def stored_address(self) -> str:
        """This node's address in the stored address book, or ""."""
        known = self.disk.identity
        return dict(zip(known.members, known.addresses, strict=False)).get(self.id, "")

    def votes_alone(self) -> bool:
        """Whether the data directory shows that this node can serve without any other."""
        directory = self.directory
        if directory is None or META_SHARD not in directory.shard_ids():
            return directory is not None and directory.node.founder
        try:
            return directory.read_metadata(META_SHARD).replicas == (self.id,)
        except DamageError:
            return False  # opening the shard will report the error

    def put_aside(self) -> None:
        """Set aside a data directory that is an old copy, and continue as a new node. Raises StorageError."""
        directory = self.directory
        assert directory is not None, "only a disk can be old"
        why = f'data directory "{directory.path}" is an old copy, and its cluster has continued without it'
        if additional_folders(directory.path, self._files):  # their processes are already running
            raise StorageError(why, "F0000", hint="Empty the directory, and start the node again.")
        log.error("%s. The node joins anew. The old files are in %s", why, directory.retire())
        self.close()
        self.directory, self.id = None, NodeId(self._config.cluster.node_number or 1)
        self.network.node, self.network.cluster_id = NodeId(0), ""
        self.network.claims.own, self.network.claims.holds = 0, True

    def found(self) -> NodeIdentity:
        """Become a founding node of a cluster. Raises DatabaseError."""
        path, cluster, founding = self._path, self._config.cluster, self.founding
        if cluster.observer and not founding.nodes:
            raise ConsensusError(
                "an observer cannot be the first node of a cluster: nobody would vote",
                "55000",
                hint="Name a node of the cluster to join, with --join HOST:PORT.",
            )
        if founding.nodes:
            self.key = founding.key or self.key
            self.book = AddressBook(0, NodeId(0), list(founding.addresses.items()))
        else:  # no other member needs the key first, so require it from the start
            self.key = ClusterKey(self.key.secret or self._environment.token(SECRET_BYTES), required=True)
        identity = self._found_in_memory() if path is None else self._found_in(self._open(path, cluster.name_used, ""))
        self._show(identity.cluster_id)
        return identity

    def _local_initial_shards(self) -> list[ShardDescriptor]:
        shards = self.founding.shards or initial_shards(self._config.sharding.initial_shard_count, self.first_voters)
        return [shard for shard in shards if self.id in shard.voters]

    def _found_in(self, directory: DataDirectory) -> NodeIdentity:
        """Persist an explicit `Founding`. Without one, the node creates its shards when it opens them."""
        if nodes := dict(sorted(self.founding.nodes.items())):
            for shard in self._local_initial_shards():
                directory.create_shard(metadata_of(shard))
            known = directory.identity
            directory.write_identity(ClusterIdentity(known.cluster_id, known.name, (*nodes,), (*nodes.values(),)))
            write_record(directory, Record(address=nodes[self.id], files=files_identity(directory)))
            if len(nodes) > 1:
                directory.clear_founder()
        return directory.node

    def _found_in_memory(self) -> NodeIdentity:
        founding, disk = self.founding, self._environment.disk
        for shard in self._local_initial_shards():
            files_in_memory(disk.shards, shard)
        disk.key, disk.version = self.key, VersionState.at(founding.version)
        disk.record = Record(address=founding.nodes.get(self.id, ""), files=files_identity(disk))
        disk.node = NodeIdentity(
            self.id, founding.cluster_id or self._uuid(), self._config.cluster.name_used, founder=False
        )
        return disk.node

    def _uuid(self) -> str:
        return str(uuid.UUID(self._environment.token(16), version=4))

    async def join(self, members: Sequence[str], address: str, wanted: int = 0) -> NodeIdentity:
        """Join the cluster of these members, with the `wanted` id or else the configured one. Raises DatabaseError."""
        admission = await self._admission(members, address, NodeId(wanted or self._config.cluster.node_number))
        check_may_join(admission)
        self.key = replace(admission.key, secret=admission.key.secret or self.key.secret)
        self.id, self.book = admission.node, admission.book
        identity = NodeIdentity(admission.node, admission.cluster_id, admission.cluster_name, founder=False)
        path = self._path
        if path is None:
            self._environment.disk.node, self._environment.disk.key = identity, self.key
        else:
            self._open(path, admission.cluster_name, admission.cluster_id)
            remove_token(self._files, path)
        self._show(admission.cluster_id)
        return identity

    async def _admission(self, seeds: Sequence[str], address: str, wanted: NodeId) -> Admission:
        cluster, machine, network = self._config.cluster, self.machine, self.network
        folder = Path(cluster.data_directory)
        place = cluster.observer, cluster.locality, machine, self.process
        token = self._uuid()
        # Only a node with a fixed id or name must reuse its token after a restart.
        if (wanted or cluster.node_name) and self._path is not None:
            token = load_or_store_token(self._files, folder, token, address)
        request = JoinRequest(
            token, address, __version__, wanted, *place, takes_key=True, run=network.claims.run, name=cluster.node_name
        )
        deadline = asyncio.get_running_loop().time() + JOIN_SECONDS
        while True:
            if machine is not None and (first := _stored_key(folder.parent, self._files)).secret:
                self.key = first
            if self._config.security.require_cluster_key:
                network.use_key(self.key)
            try:
                return await join(network, seeds, request, cluster.name if machine is None else "")
            except NetworkError as error:
                # During an upgrade, the machine's first process gets its key only after it has started.
                if machine is None or error.sqlstate != "28000" or asyncio.get_running_loop().time() > deadline:
                    raise
            await unpatched.sleep(PAUSE_SECONDS)

    def _open(self, path: Path, name: str, joined: str) -> DataDirectory:
        key = astuple(self.key)
        founded = self.founding.cluster_id or self._uuid(), self.founding.version
        directory = DataDirectory.open(
            path, node_id=self.id, cluster_name=name, joined=joined, key=key, founded=founded, files=self._files
        )
        self.directory = directory
        self._closers.append(directory.close)
        if self._environment.writes_logs:
            self._logs.open(directory.logs, "" if self.machine is None else f"{path.name}: ")
            self._closers.append(self._logs.close)
        return directory

    def close(self) -> None:
        """Close the logs, and unlock the directory."""
        while self._closers:
            self._closers.pop()()


def _stored_key(path: Path | None, files: Files) -> ClusterKey:
    try:
        return ClusterKey() if path is None else ClusterKey(*DataDirectory.key_in(path, files))
    except DamageError as error:  # the meta shard also has the key, and security.cluster_key_file may too
        log.warning("the cluster key is lost: %s", error)
        return ClusterKey(required=True)  # otherwise any peer would be accepted as a member
