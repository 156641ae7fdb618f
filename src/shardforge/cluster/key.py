"""Defines the cluster key, the shared secret with which members authenticate to each other. PURE.

The first controller that supports keys stores one in the meta shard and distributes it to every member. The key becomes
*required* once all members hold it. A running cluster can therefore adopt a key during an upgrade without losing a
member.

To *prove* a secret is to authenticate with it. A rotation has three steps. Each starts only when all members have
stored the previous one:

    step      members prove    and also accept
    3n        old
    3n + 1    old              new
    3n + 2    new              old
    3n + 3    new

Invariant: every member accepts the secret that any other member proves.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Collection, Iterable
from typing import Final

import msgspec
from msgspec.structs import replace

from shardforge.cluster.members import DRAINING, Member, present
from shardforge.encoding.keys import meta_key
from shardforge.ids import NodeId

KEY_ROW: Final = meta_key("cluster", "key")
SECRET_BYTES: Final = 32
ROTATION_STEPS: Final = 3


class KeyState(msgspec.Struct, frozen=True, array_like=True):
    """Identifies the key that a node holds, without revealing the secret."""

    digest: bytes
    required: bool
    step: int = 0


class ClusterKey(msgspec.Struct, frozen=True, array_like=True):
    """A node's key. The secret is empty until the node has one."""

    secret: str = ""
    required: bool = False
    """Whether a node that cannot prove the secret is rejected."""
    other: str = ""
    """The second secret that is accepted during a rotation."""
    step: int = 0
    """The total number of rotation steps so far.

    It stays 0 until cluster version 0.7, because older nodes would drop it.
    """

    @property
    def accepted(self) -> tuple[str, ...]:
        """The secrets that another node may prove."""
        return tuple(secret for secret in (self.secret, self.other) if secret)

    @property
    def state(self) -> KeyState:
        """The key without its secret."""
        return KeyState(hashlib.sha256(self.secret.encode()).digest(), self.required, self.step)

    def __repr__(self) -> str:
        return f"ClusterKey(required={self.required}, step={self.step})"  # the secret must not reach a log


def holds(state: KeyState, key: ClusterKey) -> bool:
    """Whether a node in this state already has `key`, or a later state of it."""
    return state.digest == key.state.digest and state.required >= key.required and state.step >= key.step


def replaces(given: ClusterKey, own: ClusterKey) -> bool:
    """Whether a node should adopt the given key. A delayed call from a former controller may carry an older one."""
    return given != own and (given.step, given.required) >= (own.step, own.required)


def all_members_have_key(members: Iterable[Member], holders: Collection[NodeId]) -> bool:
    """Whether all members have stored the key, so that it can advance to its next step."""
    return all(member.id in holders for member in present(members))


def advanced(key: ClusterKey) -> ClusterKey:
    """Return the key that follows once all members hold this one. It is unchanged if nothing is left to do."""
    if not key.other:
        return replace(key, required=True)
    if key.step % ROTATION_STEPS == 1:
        return ClusterKey(key.other, True, key.secret, key.step + 1)
    return ClusterKey(key.secret, True, "", key.step + 1)


def rotation_goal(key: ClusterKey) -> int:
    """Return the step at which a newly requested rotation will end.

    If a rotation is in progress, the new one starts after it, because a former member may already know the secret that
    the current rotation introduces.
    """
    return key.step + -key.step % ROTATION_STEPS + ROTATION_STEPS


def leaving(members: Iterable[Member]) -> list[NodeId]:
    """The draining members. They delay a rotation, because they would leave knowing the new secret."""
    return [member.id for member in members if member.state == DRAINING]


def begun(key: ClusterKey, goal: int, members: Iterable[Member], new_secret: Callable[[], str]) -> ClusterKey:
    """Return the first step of the rotation that ends at `goal`, or `key` if it has started or cannot start yet."""
    if key.required and key.step == goal - ROTATION_STEPS and not leaving(members):
        return ClusterKey(key.secret, True, new_secret(), key.step + 1)
    return key
