"""Implements a new node's side of joining: it asks any member, and receives an id and the address book.

The request carries a token that the new node generates once and keeps until it has a response. A retry, whether after a
timeout or at another member, therefore gets the same id. A member that is not the controller forwards the request.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Sequence

import msgspec

from shardforge import unpatched
from shardforge.cluster.key import ClusterKey
from shardforge.cluster.members import Member, admit
from shardforge.config import ConfigError
from shardforge.errors import DatabaseError, NetworkError
from shardforge.ids import NodeId
from shardforge.node.membership import discovery
from shardforge.node.reports import STATUS, AddressBook
from shardforge.rpc.calls import Method, pack, unpack
from shardforge.server.peer.endpoint import Endpoint
from shardforge.server.peer.network import KEY_HINT
from shardforge.versions import ClusterVersion

PAUSE_SECONDS = 0.5


class JoinRequest(msgspec.Struct, frozen=True, array_like=True):
    """A node's request to join. `node` is the requested id, or 0 for any."""

    token: str
    address: str
    version: str
    node: NodeId = NodeId(0)
    observer: bool = False
    locality: str = ""
    machine: NodeId | None = None
    """The first process of the new node's machine, unless the new node is the first."""
    process: int = 1
    """The number of the process on its machine."""
    takes_key: bool = False
    """Whether its release supports cluster keys."""
    proven: bool = False
    """Whether it has proved that it knows the cluster key, or has presented a certificate.

    The member that receives the request sets this.
    """
    run: str = ""
    """The new node's random process id. The controller checks that `WHO` at `address` returns the same id."""
    name: str = ""

    def member(self, members: Sequence[Member], now_us: int, needed: ClusterVersion) -> Member:
        """Build the requesting node's row, without its name. Raises the same errors as `admit`."""
        return admit(
            members,
            self.token,
            self.address,
            self.version,
            self.node,
            now_us,
            observer=self.observer,
            locality=self.locality,
            machine=self.machine,
            process=self.process,
            needed=needed,
        )


class Admission(msgspec.Struct, frozen=True, array_like=True):
    """The response to a join request, with everything that a new member needs."""

    node: NodeId
    cluster_id: str
    cluster_name: str
    book: AddressBook
    key: ClusterKey = ClusterKey()
    """The cluster key. The secret is omitted if the node has proved that it knows it, except during a rotation."""


JOIN = Method("join", JoinRequest, Admission, 10.0)
"""Requests membership. Nodes that belong to no cluster may call it."""


async def join(network: Endpoint, seeds: Sequence[str], request: JoinRequest, cluster_name: str) -> Admission:
    """Try the seeds in turn, with retries, until one admits this node. An empty `cluster_name` matches any.

    Raises DatabaseError if a seed rejects the node, or NetworkError 08006 if none is reachable within `JOIN_SECONDS`.
    """
    last: DatabaseError | None = None
    loop = asyncio.get_running_loop()
    deadline = loop.time() + discovery.JOIN_SECONDS
    while loop.time() < deadline:
        for seed in seeds:
            try:
                if cluster_name:
                    await _check_name(network, seed, cluster_name)
                answer = await network.ask(seed, JOIN.name, pack(request), JOIN.seconds)
                return unpack(answer, Admission)
            except DatabaseError as error:
                last = error
                if error.sqlstate[:2] not in ("08", "57"):
                    raise
        await unpatched.sleep(PAUSE_SECONDS)
    raise discovery.unreachable_cluster_error(last)


def key_required_error() -> NetworkError:
    """Build the error for a joining node that has not authenticated."""
    return NetworkError("a node needs the cluster key to join this cluster", "28000", hint=KEY_HINT)


async def _check_name(network: Endpoint, seed: str, expected: str) -> None:
    """Raise ConfigError if the seed's cluster has another name.

    This must precede the join request, or a controller of release 0.6 would admit the node and then wait for it.
    """
    try:
        found = json.loads(await network.ask(seed, STATUS.name, b"", JOIN.seconds))["cluster"]
    except NetworkError as error:
        if error.sqlstate == "42501":  # any node that may join may also read the status
            raise key_required_error() from error
        raise
    if found != expected:
        raise ConfigError(
            f'cluster.name is "{expected}", but the node at {seed} belongs to cluster "{found}"',
            hint="Check the address, or correct cluster.name.",
        )
