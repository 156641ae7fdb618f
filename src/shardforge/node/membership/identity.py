"""A node's identity: the one in its data directory, one that a new cluster gives it, or one that it asks for.

Invariant: a node has the identity of its data directory, whatever the configuration or the seeds say, and the directory
stays locked for as long as the node runs.
"""

from __future__ import annotations

import asyncio
import logging
import uuid
from collections.abc import Callable, Sequence
from pathlib import Path

from shardforge.adapters import logs
from shardforge.cluster.key import ClusterKey
from shardforge.config import Config
from shardforge.errors import ConsensusError, NetworkError, StorageError
from shardforge.ids import META_SHARD, NodeId
from shardforge.node.keyring import configured_key
from shardforge.node.membership.discovery import JOIN_SECONDS
from shardforge.node.membership.join import PAUSE_SECONDS, Admission, join
from shardforge.node.membership.outdated import check_may_join, check_may_skip_versions
from shardforge.node.reports import AddressBook
from shardforge.server.peer.network import PeerNetwork
from shardforge.storage.damage import DamageError
from shardforge.storage.layout import DataDirectory, NodeIdentity
from shardforge.storage.lost_identity import make_identity_anew
from shardforge.storage.process_folders import further_folders, number_of
from shardforge.versions import NEWEST, OLDEST, VersionState

log = logging.getLogger("shardforge.node")


class LocalIdentity:
    """A node's id, its data directory, and the logs in it. `directory` None: in memory."""

    def __init__(self, config: Config, machine: NodeId | None = None) -> None:
        """`machine`: the first process of this machine, if it is not this one."""
        self.id = NodeId(config.cluster.node_id or 1)
        self.directory: DataDirectory | None = None
        self.book: AddressBook | None = None
        """The other nodes, as this node learned of them when it joined just now."""
        self.key = ClusterKey()
        """The cluster key that the node starts with."""
        self._config = config
        self.machine = machine
        self._closers: list[Callable[[], None]] = []

    @property
    def _path(self) -> Path | None:
        if self._config.storage.engine == "memory":
            return None
        return Path(self._config.cluster.data_directory)

    def open_known(self) -> NodeIdentity | None:
        """The identity that the data directory has; None if it is new. Raises StorageError."""
        path, cluster = self._path, self._config.cluster
        made_anew = "" if path is None else make_identity_anew(path, cluster.name, cluster.node_id)
        known = None if path is None else DataDirectory.known(path)
        self.key = (None if known is None else _stored_key(path)) or configured_key(self._config.security)
        if path is None or known is None:
            return None
        if not cluster.node_id:
            self.id = NodeId(known.node_id)
        directory = self._open(path, known.cluster_name, "")
        if made_anew:
            directory.repaired.append(made_anew)
        if cluster.observer and self.id not in directory.identity.observers:
            log.warning("node %d did not join as an observer: cluster.observer changes nothing", self.id)
        return directory.node

    def stored_members(self) -> tuple[int, ...]:
        """The members that the data directory knows of."""
        return () if self.directory is None else self.directory.identity.members

    def version(self, *, founder: bool) -> VersionState:
        """The cluster's version as the node's disk has it. A node in memory that has joined learns it from its book."""
        return VersionState.at(NEWEST if founder else OLDEST) if self.directory is None else self.directory.version

    async def update_format(self, network: PeerNetwork) -> None:
        """Give an outdated data directory the newest format. Raises StorageError if it has to stay as it is."""
        directory = self.directory
        if directory is not None and directory.is_outdated:
            await check_may_skip_versions(directory, network, holds_version=self._config.cluster.hold_version)
            directory.write_version(directory.version)
            log.info("the data directory has cluster version %s now, and older releases refuse it", NEWEST.label)

    def stored_address(self) -> str:
        """The address that the others last had of this node, or ""."""
        known = None if self.directory is None else self.directory.identity
        return "" if known is None else dict(zip(known.members, known.addresses, strict=False)).get(self.id, "")

    def votes_alone(self) -> bool:
        """Whether the data directory says that this node needs no other to serve."""
        directory = self.directory
        if directory is None or META_SHARD not in directory.shard_ids():
            return directory is not None and directory.node.founder
        try:
            return directory.read_metadata(META_SHARD).replicas == (self.id,)
        except DamageError:
            return False  # opening the shard tells of it

    def put_aside(self) -> None:
        """Give up a data directory that is an old copy, and be a new node. Raises StorageError."""
        directory = self.directory
        assert directory is not None, "only a disk can be old"
        why = f'data directory "{directory.path}" is an old copy, and its cluster has gone on without it'
        if further_folders(directory.path):  # their processes run already
            raise StorageError(why, "F0000", hint="Empty the directory, and start the node again.")
        log.error("%s. The node joins anew. The old files are in %s", why, directory.retire())
        self.close()
        self.directory, self.id = None, NodeId(self._config.cluster.node_id or 1)

    def found(self, network: PeerNetwork, cluster_id: str = "") -> NodeIdentity:
        """Be the first node of a cluster; `cluster_id` is that of one in memory. Raises DatabaseError."""
        path, cluster = self._path, self._config.cluster
        if cluster.observer:
            raise ConsensusError(
                "an observer cannot be the first node of a cluster: nobody would vote",
                "55000",
                hint="Name a node of the cluster to join, with --join HOST:PORT.",
            )
        identity = NodeIdentity(self.id, cluster_id or str(uuid.uuid4()), cluster.name)
        if path is not None:
            identity = self._open(path, cluster.name, "").node
        network.node, network.cluster_id = self.id, identity.cluster_id
        return identity

    async def join(self, network: PeerNetwork, members: Sequence[str], address: str, run: str) -> NodeIdentity:
        """Join the cluster of these members. Raises DatabaseError."""
        admission = await self._admission(network, members, address, run)
        check_may_join(admission)
        self.key = ClusterKey(admission.key.secret or self.key.secret, admission.key.required)
        self.id, self.book = admission.node, admission.book
        network.node, network.cluster_id = admission.node, admission.cluster_id
        path, name = self._path, self._config.cluster.name
        if path is not None:
            self._open(path, admission.cluster_name, admission.cluster_id)
        if name != admission.cluster_name:
            log.warning('this node has joined cluster "%s", though cluster.name is "%s"', admission.cluster_name, name)
        return NodeIdentity(admission.node, admission.cluster_id, admission.cluster_name, founder=False)

    async def _admission(self, network: PeerNetwork, seeds: Sequence[str], address: str, run: str) -> Admission:
        cluster, machine = self._config.cluster, self.machine
        folder = Path(cluster.data_directory)
        deadline = asyncio.get_running_loop().time() + JOIN_SECONDS
        while True:
            if machine is not None:
                self.key = _stored_key(folder.parent) or self.key
            if self._config.security.require_cluster_key:
                network.use_key(self.key)
            try:
                return await join(
                    network,
                    seeds,
                    address,
                    cluster.node_id,
                    observer=cluster.observer,
                    locality=cluster.locality,
                    machine=machine,
                    process=1 if machine is None else number_of(folder),
                    run=run,
                )
            except NetworkError as error:
                # During an upgrade the machine's first process gets its key only after it has started.
                if machine is None or error.sqlstate != "28000" or asyncio.get_running_loop().time() > deadline:
                    raise
            await asyncio.sleep(PAUSE_SECONDS)

    def _open(self, path: Path, name: str, joined: str) -> DataDirectory:
        key = self.key.secret, self.key.required
        directory = DataDirectory.open(path, node_id=self.id, cluster_name=name, joined=joined, key=key)
        self.directory = directory
        self._closers.append(directory.close)
        name = "" if self.machine is None else f"{path.name}: "
        monitoring = self._config.monitoring
        handlers = logs.open_logs(directory.logs, monitoring.log_level, name, monitoring.log_max_size)
        self._closers.append(lambda: logs.close_logs(handlers))
        return directory

    def close(self) -> None:
        """Close the logs, and unlock the directory."""
        while self._closers:
            self._closers.pop()()


def _stored_key(path: Path | None) -> ClusterKey | None:
    try:
        secret, required = ("", False) if path is None else DataDirectory.key_in(path)
    except DamageError as error:  # the meta shard has the key too, and so may security.cluster_key_file
        log.warning("the cluster key is lost: %s", error)
        return None
    return ClusterKey(secret, required) if secret else None
