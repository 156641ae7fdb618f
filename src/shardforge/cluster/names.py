"""The names of nodes: who may have one, and which node a name means. PURE.

A node's configuration is the source of its name, and each of its reports repeats it. So the name comes back after a
controller of release 0.6 has rewritten the member's row without it.
Invariant: no two members that have not left have the same name.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from msgspec.structs import replace

from shardforge.cluster.members import ACTIVE, Member, present
from shardforge.errors import QueryError, StorageError
from shardforge.ids import NodeId


def named(members: Iterable[Member], member: Member, name: str) -> list[Member]:
    """The rows that give a member a name, its own first. Raises StorageError F0000 if another one keeps it.

    A node that is leaving gives its name up, because it may have to wait for its replacement.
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
    """The id that a number or a name stands for, by a status document. Raises QueryError 42704 for an unknown name."""
    if node.isascii() and node.isdecimal() and len(node) < 10:
        return NodeId(int(node))
    for one in status["nodes"]:
        if one.get("name") == node:
            return NodeId(one["id"])
    raise QueryError(
        f'there is no node "{node[:100]}" in the cluster', "42704", hint="`shardforge cluster nodes` lists them."
    )


def label(node: int, name: str) -> str:
    """A node as messages show it."""
    return f"node {node} ({name})" if name else f"node {node}"
