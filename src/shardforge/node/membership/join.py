"""How a new node becomes a member: it asks any node of the cluster, and is given an id and the others' addresses.

The request carries a token that the newcomer made once and keeps until it has an answer, so asking again (of another
node, after a time-out) gives the same id. Whoever is asked and is not the controller passes the request on.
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
    """A node's request to join. `node` 0: any id."""

    token: str
    address: str
    version: str
    node: NodeId = NodeId(0)
    observer: bool = False
    locality: str = ""
    machine: NodeId | None = None
    """The first process of the newcomer's machine, if it is a further one."""
    process: int = 1
    """The number of the process on its machine."""
    takes_key: bool = False
    """Whether its version knows cluster keys."""
    proven: bool = False
    """Whether it has proved the key, or has a certificate. The member that it asks sets this."""
    run: str = ""
    """What it answers to `WHO`, by which the controller makes sure that it is at its address."""
    name: str = ""

    def member(self, members: Sequence[Member], now_us: int, needed: ClusterVersion) -> Member:
        """The record of the node that asks, still without its name. Raises as `admit` does."""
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
    """The answer to a request to join, with all that a new member has to know."""

    node: NodeId
    cluster_id: str
    cluster_name: str
    book: AddressBook
    key: ClusterKey = ClusterKey()
    """The secret is left out for a node that has proved it, except during a rotation."""


JOIN = Method("join", JoinRequest, Admission, 10.0)
"""Asks for membership; open to nodes that belong to no cluster."""


async def join(network: Endpoint, seeds: Sequence[str], request: JoinRequest, cluster_name: str) -> Admission:
    """Ask the seeds in turn, with retries, until one admits this node. An empty `cluster_name` matches any.

    Raises DatabaseError when one refuses, NetworkError 08006 when none could be reached in `JOIN_SECONDS`.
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
    raise discovery.nobody_answers(last)


def key_needed() -> NetworkError:
    """The refusal of a newcomer that has proved nothing."""
    return NetworkError("a node needs the cluster key to join this cluster", "28000", hint=KEY_HINT)


async def _check_name(network: Endpoint, seed: str, expected: str) -> None:
    """The newcomer checks, because a controller of release 0.6 would admit it, and then miss it."""
    try:
        found = json.loads(await network.ask(seed, STATUS.name, b"", JOIN.seconds))["cluster"]
    except NetworkError as error:
        if error.sqlstate == "42501":  # whoever may join may see the status
            raise key_needed() from error
        raise
    if found != expected:
        raise ConfigError(
            f'cluster.name is "{expected}", but the node at {seed} belongs to cluster "{found}"',
            hint="Check the address, or correct cluster.name.",
        )
