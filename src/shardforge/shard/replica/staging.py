"""Fetches a Raft snapshot into a separate staging engine, and holds it until it is installed.

Only one fetch runs at a time. A newer snapshot announcement replaces it, unless the fetched state is about to be
installed.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from shardforge.errors import DatabaseError, StorageError
from shardforge.ids import NodeId, ShardId
from shardforge.ports import Blocking
from shardforge.raft.messages import Message, Snapshot
from shardforge.scheduler.waiting import finished, spawn
from shardforge.shard.disk.files import ShardFiles
from shardforge.shard.log.consensus import membership_of
from shardforge.shard.snapshot.fetch import Fetch
from shardforge.shard.state.command import applied_of
from shardforge.storage.engine import Engine

Fetched = Callable[[Message, Engine], bool]

log = logging.getLogger("shardforge.shard")


def as_fetched(announced: Snapshot, term: int, staged: Engine) -> Snapshot:
    """Return the snapshot metadata for the fetched state, which may be newer than the announced one.

    A newer state is valid because the sender could have announced it instead, unless the sender's `term` had ended by
    then. Raises StorageError.
    """
    state = applied_of(staged)
    if state.index == announced.index:
        return announced
    if state.index < announced.index or state.term > term:
        raise StorageError("the fetched state does not match the announced snapshot", "55000")
    return Snapshot(state.index, state.term, membership_of(staged), announced.data)


def stands_for(announced: Snapshot, term: int, staged: Engine) -> bool:
    """Whether a state fetched from a follower can substitute for the snapshot that the leader announced.

    A newer state must end in the leader's `term`, because the leader may lack later entries of other terms.
    """
    state = applied_of(staged)
    return state.index == announced.index or (state.index > announced.index and state.term == term)


class SnapshotStager:
    """Fetches and stages the snapshots that are sent to one replica."""

    def __init__(self, shard: ShardId, files: ShardFiles, blocking: Blocking, fetch: Fetch) -> None:
        self._shard = shard
        self._files = files
        self._blocking = blocking
        self._fetch = fetch
        self._task: asyncio.Task[None] | None = None
        self._staged: tuple[int, Engine] | None = None
        self._stopped = False

    def begin(self, message: Message, snapshot: Snapshot, fetched: Fetched) -> None:
        """Fetch the state that a message announces, then call `fetched`, which returns whether to keep the state."""
        if self._staged is not None or self._stopped:  # a replica that is closing still receives messages
            return
        if self._task is not None:
            self._task.cancel()
        self._task = spawn(self._run(message, snapshot, fetched, self._task), name=f"fetch-{self._shard}")

    def take(self, index: int) -> Engine:
        """Transfer ownership of the fetched engine, whose state must be at `index`, for installation."""
        assert self._staged is not None, "the core was told of a snapshot only when it was here"
        staged_index, staged = self._staged
        assert staged_index == index, "another snapshot was fetched meanwhile"
        self._staged = None
        return staged

    async def _run(
        self,
        message: Message,
        snapshot: Snapshot,
        fetched: Fetched,
        previous_task: asyncio.Task[None] | None,
    ) -> None:
        await finished([previous_task])
        staged: Engine | None = None
        try:
            staged = await self._fetch_state(message, snapshot)
            snapshot = as_fetched(snapshot, message.term, staged)
            self._staged = (snapshot.index, staged)
            if fetched(replace(message, snapshot=snapshot), staged):
                staged = None
            else:
                self._staged = None
        except DatabaseError as error:
            log.warning("shard %d: a snapshot from node %d failed: %s", self._shard, message.sender, error)
        finally:
            if staged is not None:
                await self._drop(staged)

    async def _fetch_state(self, message: Message, snapshot: Snapshot) -> Engine:
        fetch, sender = self._fetch, NodeId(message.sender)
        if sender not in fetch.siblings:
            fits = partial(stands_for, snapshot, message.term)
            if (staged := await fetch.beside(snapshot.conf_state.voters, self._shard, self._files, fits)) is not None:
                return staged
        return await fetch.state(sender, self._shard, int(snapshot.data), self._files, links=True)

    def kill(self) -> None:
        """Stop immediately."""
        self._stopped = True
        if self._task is not None:
            self._task.cancel()

    async def close(self) -> None:
        """Stop, and discard any fetched state."""
        self.kill()
        await finished([self._task])
        if self._staged is not None:
            _, staged = self._staged
            self._staged = None
            await self._drop(staged)

    async def _drop(self, staged: Engine) -> None:
        await self._blocking.run(lambda: self._files.drop(staged))
