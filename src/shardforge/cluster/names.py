"""Assigns names to nodes, and resolves a name to a node id. PURE.

A node's name comes from its configuration, and each of its reports repeats it. The name is therefore restored after a
controller of release 0.6 has rewritten the member's row without it.

Invariant: names are unique among the members that have not left.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from msgspec.structs import replace

from shardforge.cluster.members import ACTIVE, Member, present
from shardforge.errors import QueryError, StorageError
from shardforge.ids import NodeId


def named(members: Iterable[Member], member: Member, name: str) -> list[Member]:
    """Return the rows that assign a name to a member, its own first. Raises StorageError F0000 if the name is taken.

    A draining node gives up its name, because it may be waiting for the replacement that needs the name.
    """
    holders = [one for one in present(members) if name and one.name == name and one.id != member.id]
    for holder in holders:
        if holder.state == ACTIVE or member.state != ACTIVE:
            raise StorageError(
                f'the name "{name}" belongs to node {holder.id} at {holder.address}',
                "F0000",
                hint="Give each node its own cluster.node_id. To replace a lost node, decommission it first.",
            )
    return [replace(member, name=name), *(replace(holder, name="") for holder in holders)]


def resolve(status: Mapping[str, Any], node: str) -> NodeId:
    """Resolve a number or a name to a node id, using a status document. Raises QueryError 42704 for an unknown name."""
    if node.isascii() and node.isdecimal() and len(node) < 10:
        return NodeId(int(node))
    for one in status["nodes"]:
        if one.get("name") == node:
            return NodeId(one["id"])
    raise QueryError(
        f'there is no node "{node[:100]}" in the cluster', "42704", hint="`shardforge cluster nodes` lists them."
    )


def label(node: int, name: str) -> str:
    """Format a node for messages."""
    return f"node {node} ({name})" if name else f"node {node}"
