"""Whether a node with an empty disk joins a cluster, founds one, or waits. PURE.

All nodes have the same list of addresses, and ask each of them who is there. A member is joined. A cluster is founded
only by the first voter of the sorted list, and only when *every* listed node has answered that it is empty and has the
same list. A majority would not do: two empty disks would found a second cluster while the third node is down.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import NamedTuple

import msgspec

from shardforge.ids import NodeId


class Presence(msgspec.Struct, frozen=True, array_like=True):
    """What a process tells anybody about itself."""

    run: str
    """A random text of this process, by which it finds itself in the list."""
    seeds: list[str]
    """Its list, sorted."""
    observer: bool = False
    cluster_id: str = ""
    """Empty while it belongs to no cluster."""
    node: NodeId = NodeId(0)
    controller: NodeId = NodeId(0)
    members: list[NodeId] = []
    claim: int = 0
    """Its claim to the node's id (`claims.py`)."""
    takes_invitations: bool = False
    born_us: int = 0
    """When it founded or joined its cluster. 0 if an earlier release did that."""


class Decision(NamedTuple):
    """At most one of `members`, `founds` and `awaited` is set."""

    listed: str
    """The address at which the node has found itself; empty if it is not in the list."""
    members: tuple[str, ...] = ()
    founds: bool = False
    awaited: str = ""


def decide(own: Presence, answers: Mapping[str, Presence]) -> Decision:
    """The next step of an empty node. `answers` are by address."""
    listed = next((address for address in own.seeds if address in answers and answers[address].run == own.run), "")
    if members := tuple(address for address, one in answers.items() if one.cluster_id):
        return Decision(listed, members)
    if silent := [address for address in own.seeds if address not in answers]:
        return Decision(listed, awaited=f"no answer from {', '.join(silent)}")
    if not listed:
        return Decision(listed, awaited="none of the listed nodes belongs to a cluster yet")
    if others := [address for address in own.seeds if answers[address].seeds != own.seeds]:
        return Decision(listed, awaited=f"{', '.join(others)} has another list of addresses")
    founder = next((address for address in own.seeds if not answers[address].observer), "")
    if founder != listed:
        return Decision(listed, awaited=f"{founder} is to found the cluster" if founder else "all nodes are observers")
    return Decision(listed, founds=True)


def has_outgrown(other: Presence, cluster_id: str, node: NodeId, known: Collection[int]) -> bool:
    """Whether the cluster has gone on without a node whose disk says that it is the only voter.

    Nobody else could then be the controller, or admit a member. So that disk is an old copy.
    """
    return other.cluster_id == cluster_id and other.controller not in (0, node) and not set(other.members) <= set(known)


def is_second_cluster(caller: Presence, founder: bool, born_us: int, *, is_alone: bool) -> bool:
    """Whether a node has founded its cluster in the place of a member of the caller's.

    A `founder` has founded it at its present address. A recovered node is none, so lost nodes do not stop it.
    The first cluster's founder is older than all members of the second, so these never stop it. A cluster that has
    grown yields only to one with a majority: any other caller may be a forgotten node of a destroyed cluster.
    """
    is_alive = bool(caller.controller and caller.born_us)
    return founder and caller.born_us < born_us and (is_alone or is_alive)
