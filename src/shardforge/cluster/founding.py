"""Decides whether a node with an empty disk joins a cluster, founds one, or waits. PURE.

All nodes have the same list of seed addresses, and probe each of them. If any belongs to a cluster, the node joins it.
A cluster is founded only by the first voter in the sorted list, and only when *every* listed node has reported that it
is empty and has the same list. A majority is not enough, because two nodes with empty disks would found a second
cluster while the third is down.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import NamedTuple

import msgspec

from shardforge.ids import NodeId


class Presence(msgspec.Struct, frozen=True, array_like=True):
    """The information that a process reports about itself to any caller."""

    run: str
    """A random id of this process, by which it recognizes itself among the seeds."""
    seeds: list[str]
    """Its seed addresses, sorted."""
    observer: bool = False
    cluster_id: str = ""
    """Empty while it belongs to no cluster."""
    node: NodeId = NodeId(0)
    controller: NodeId = NodeId(0)
    members: list[NodeId] = []
    claim: int = 0
    """Its fencing number for the node id, which increases when a moved data directory takes the id over
    (`claims.py`).
    """
    takes_invitations: bool = False
    born_us: int = 0
    """When it founded or joined its cluster. 0 if that happened under an earlier release."""


class Decision(NamedTuple):
    """The next step of an empty node. At most one of `members`, `founds` and `awaited` is set."""

    listed: str
    """The seed address at which the node found itself, or empty if it is not in the list."""
    members: tuple[str, ...] = ()
    founds: bool = False
    awaited: str = ""


def decide(own: Presence, answers: Mapping[str, Presence]) -> Decision:
    """Decide the next step of an empty node. `answers` is keyed by address."""
    listed = next((address for address in own.seeds if address in answers and answers[address].run == own.run), "")
    if members := tuple(address for address, one in answers.items() if one.cluster_id):
        return Decision(listed, members)
    if silent := [address for address in own.seeds if address not in answers]:
        return Decision(listed, awaited=f"no answer from {', '.join(silent)}")
    if not listed:
        return Decision(listed, awaited="none of the listed nodes belongs to a cluster yet")
    if others := [address for address in own.seeds if answers[address].seeds != own.seeds]:
        return Decision(listed, awaited=f"{', '.join(others)} has a different list of addresses")
    founder = next((address for address in own.seeds if not answers[address].observer), "")
    if founder != listed:
        return Decision(listed, awaited=f"{founder} will found the cluster" if founder else "all nodes are observers")
    return Decision(listed, founds=True)


def has_outgrown(other: Presence, cluster_id: str, node: NodeId, known: Collection[int]) -> bool:
    """Whether the cluster has grown although this node's disk records it as the only voter.

    If that record were current, no other node could be the controller or admit a member. The disk must therefore be an
    old copy.
    """
    return other.cluster_id == cluster_id and other.controller not in (0, node) and not set(other.members) <= set(known)


def is_second_cluster(caller: Presence, founder: bool, born_us: int, *, is_alone: bool) -> bool:
    """Whether this node mistakenly founded its own cluster at the address of a member of the caller's cluster.

    If so, the node must stop. Three conditions must hold:

    - This node founded its cluster at its current address (`founder`). A node that `shardforge recover` rebuilt is not
      a founder, so it keeps running when lost nodes return.
    - The caller is older than this node. The original cluster's founder is older than all members of the second
      cluster, so their calls never stop it.
    - This node's cluster has never grown (`is_alone`), or the caller's cluster has a controller. A caller without a
      controller may be a leftover node of a destroyed cluster.
    """
    is_alive = bool(caller.controller and caller.born_us)
    return founder and caller.born_us < born_us and (is_alone or is_alive)
