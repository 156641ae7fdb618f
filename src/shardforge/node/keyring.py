"""Holds a node's copy of the cluster key, the shared secret with which members authenticate to each other.

Introducing or rotating the key takes several *steps*, which `cluster.key` defines, so that members can still
authenticate to each other during the change. The controller (the meta shard's leader) drives them in `distribute`: it
reads the key from the meta shard, sends it to every member, stores the next step, and repeats until no step is left.
Every node persists the key that it receives.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import count
from pathlib import Path
from typing import Final

from shardforge.cluster.key import KEY_ROW, ClusterKey, KeyState, advanced, all_members_have_key, holds, replaces
from shardforge.cluster.members import Member, present
from shardforge.config import SecurityConfig
from shardforge.errors import DatabaseError, StorageError
from shardforge.ids import NodeId
from shardforge.ports import Clock
from shardforge.rpc.calls import NOTHING, Calls, Method, pack, unpack
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.storage.side_files import read_side_file
from shardforge.txn.coordinator import Coordinator, LockStrength, Transaction, WaitPolicy
from shardforge.txn.internal import transact

KEY_STATE: Final = Method("key.state", NOTHING, KeyState, seconds=2.0)
GIVE_KEY: Final = Method("key.give", ClusterKey, NOTHING, seconds=5.0)
ROUND_SECONDS: Final = 0.5
SILENT_ATTEMPTS: Final = 3
"""The number of failed attempts after which a member is listed in `Keyring.awaited`.

One failure is normal, because a node that drops the old secret closes the connection before it responds.
"""
SECRET_LENGTH_MIN: Final = 16

log = logging.getLogger("shardforge.cluster")


async def read_configured_key(security: SecurityConfig) -> ClusterKey:
    """Run `configured_key`, reading the file on a thread. Raises StorageError."""
    if not security.cluster_key_file:
        return ClusterKey()
    return await read_side_file("security.cluster_key_file", lambda: configured_key(security))


def configured_key(security: SecurityConfig) -> ClusterKey:
    """The key in `security.cluster_key_file`, or an empty one. Raises StorageError F0000."""
    if not security.cluster_key_file:
        return ClusterKey()
    setting = f"security.cluster_key_file = {security.cluster_key_file!r}"
    try:
        secret = Path(security.cluster_key_file).read_text(encoding="utf-8-sig").strip()
    except (OSError, UnicodeDecodeError) as error:
        raise StorageError(f"{setting} cannot be read: {error}", "F0000") from error
    if len(secret) < SECRET_LENGTH_MIN:
        raise StorageError(
            f"{setting} has fewer than {SECRET_LENGTH_MIN} characters",
            "F0000",
            hint="`shardforge cluster key` prints the key of a cluster. `openssl rand -hex 32` makes a new one.",
        )
    return ClusterKey(secret)


class Keyring:
    """Holds this node's key, and handles the controller's calls about it."""

    def __init__(
        self,
        key: ClusterKey,
        calls: Calls,
        persist: Callable[[ClusterKey], Awaitable[None]],
        new_secret: Callable[[], str],
    ) -> None:
        """`persist` persists a key, and then activates it in the network."""
        self.key = key
        self.distributed_step = -1
        """The last step that this node, as the controller, has distributed to all members."""
        self.awaited: list[NodeId] = []
        """The members to which distributing the key keeps failing."""
        self.changed = asyncio.Event()
        """Set this to make the controller run `distribute` again."""
        self._calls = calls
        self._persist = persist
        self.new_secret = new_secret
        self._update_lock = asyncio.Lock()
        self._held = asyncio.Event()
        calls.answer(KEY_STATE, self._on_state)
        calls.answer(GIVE_KEY, self._on_give)

    async def held(self) -> ClusterKey:
        """Return this node's key, waiting until it has one."""
        if not self.key.secret:
            await self._held.wait()
        return self.key

    async def _on_state(self, _nothing: None) -> KeyState:
        return self.key.state

    async def _on_give(self, given: ClusterKey) -> None:
        async with self._update_lock:
            if replaces(given, self.key):
                await self._persist(given)
                self.key = given
                self._held.set()

    def job(self, coordinator: Coordinator, members: Callable[[], Sequence[Member]], clock: Clock) -> Job:
        """The job that distributes the key."""
        distribute = partial(self.distribute, coordinator, members, clock)
        backoff = ROUND_SECONDS, ROUND_SECONDS
        return Job("cluster key", Lifetime.CONTROLLER, distribute, self.changed.wait, at_once=True, backoff=backoff)

    async def distribute(self, coordinator: Coordinator, members: Callable[[], Sequence[Member]], clock: Clock) -> None:
        """Distribute the key until every member requires it and no rotation is in progress. Runs on the controller."""
        self.changed.clear()
        key = await self.update(coordinator, lambda stored: stored)
        while True:
            await self._give_to_all(key, members, clock)
            self.distributed_step = key.step
            if advanced(key) == key:
                return
            key = await self.update(coordinator, partial(_advanced_from, key))
            if key.required and not key.other:
                log.info(
                    "all members hold %s cluster key, and nodes without it are refused", "a new" if key.step else "the"
                )

    async def update(self, coordinator: Coordinator, change: Callable[[ClusterKey], ClusterKey]) -> ClusterKey:
        """Apply `change` to the key in the meta shard, start using the result on this node, and return it.

        If no key is stored yet, `change` starts from this node's own key, or else from a newly generated one.
        """

        async def write(transaction: Transaction) -> ClusterKey:
            await transaction.lock([KEY_ROW], LockStrength.UPDATE, WaitPolicy.BLOCK)
            row = await transaction.get(KEY_ROW)
            stored = None if row is None else unpack(row, ClusterKey)
            # After `shardforge recover` the row may lack steps that this node has taken.
            found = self.key if stored is None or stored.step < self.key.step else stored
            key = change(found if found.secret else ClusterKey(self.new_secret()))
            if key != stored:
                transaction.put(KEY_ROW, pack(key))
            return key

        key = await transact(coordinator, write)
        await self._on_give(key)
        return key

    async def _give_to_all(self, key: ClusterKey, members: Callable[[], Sequence[Member]], clock: Clock) -> None:
        holders: set[NodeId] = set()

        async def give(node: NodeId) -> None:
            try:
                if not holds(await self._calls.to(node, KEY_STATE, None), key):
                    await self._calls.to(node, GIVE_KEY, key)
            except DatabaseError as error:  # the node is down
                log.debug("node %d does not get the cluster key now: %s", node, error)
            else:
                holders.add(node)

        for attempt in count(1):
            await asyncio.gather(*(give(member.id) for member in present(members()) if member.id not in holders))
            lacking = [member.id for member in present(members()) if member.id not in holders]
            self.awaited = lacking if attempt >= SILENT_ATTEMPTS else []
            if holders and all_members_have_key(members(), holders):
                return
            await clock.sleep(ROUND_SECONDS)


def _advanced_from(distributed: ClusterKey, stored: ClusterKey) -> ClusterKey:
    """Advance the key, unless another controller has already done so."""
    return advanced(stored) if stored == distributed else stored
