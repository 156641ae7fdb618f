"""The cluster key: the secret by which nodes prove to each other that they are members. PURE.

The first controller that knows of keys stores one in the meta shard, and gives it to every member. The key becomes
*required* once all members hold it. So a running cluster gets its key during an upgrade, and loses no member.
Invariant: no node requires the key while a member lacks it.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterable
from typing import Final

import msgspec

from shardforge.cluster.members import Member, present
from shardforge.encoding.keys import meta_key
from shardforge.ids import NodeId

KEY_ROW: Final = meta_key("cluster", "key")


class KeyState(msgspec.Struct, frozen=True, array_like=True):
    """A node tells with this which key it holds, without giving the secret away."""

    digest: bytes
    required: bool


class ClusterKey(msgspec.Struct, frozen=True, array_like=True):
    """A node's key. The secret is empty until the node has one."""

    secret: str = ""
    required: bool = False
    """Whether a node that does not prove the secret is refused."""

    @property
    def state(self) -> KeyState:
        """The key without its secret."""
        return KeyState(hashlib.sha256(self.secret.encode()).digest(), self.required)

    def __repr__(self) -> str:
        return f"ClusterKey(required={self.required})"  # the secret must not reach a log


def holds(state: KeyState, key: ClusterKey) -> bool:
    """Whether a node in that state has nothing to learn from `key`."""
    return state.digest == key.state.digest and state.required >= key.required


def replaces(given: ClusterKey, own: ClusterKey) -> bool:
    """Whether a node takes the key that it is given."""
    return given != own and given.required >= own.required  # the call of a former controller may come late


def may_require(members: Iterable[Member], holders: Collection[NodeId]) -> bool:
    """Whether the key may become required, given the nodes that have stored it."""
    return all(member.id in holders for member in present(members))
