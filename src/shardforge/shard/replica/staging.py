"""A snapshot between its announcement and its installation: fetched into an engine beside the present one.

One fetch at a time; a newer announcement replaces it, unless what was fetched is about to be installed.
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
    """Describe the state that has come for a message of a term. It may be later than the announced one.

    The sender might as well have announced the later state, unless it had lost its term by then. Raises StorageError.
    """
    state = applied_of(staged)
    if state.index == announced.index:
        return announced
    if state.index < announced.index or state.term > term:
        raise StorageError("its state does not fit its announcement", "55000")
    return Snapshot(state.index, state.term, membership_of(staged), announced.data)


def stands_for(announced: Snapshot, term: int, staged: Engine) -> bool:
    """Whether the leader of a term has a follower's state too. It may lack a later entry of another term."""
    state = applied_of(staged)
    return state.index == announced.index or (state.index > announced.index and state.term == term)


class SnapshotStager:
    """The snapshots that one replica is sent."""

    def __init__(self, shard: ShardId, files: ShardFiles, blocking: Blocking, fetch: Fetch) -> None:
        self._shard = shard
        self._files = files
        self._blocking = blocking
        self._fetch = fetch
        self._task: asyncio.Task[None] | None = None
        self._staged: tuple[int, Engine] | None = None
        self._stopped = False

    def begin(self, message: Message, snapshot: Snapshot, fetched: Fetched) -> None:
        """Fetch the state that a message announces. Then `fetched` is called, and returns whether to keep the state."""
        if self._staged is not None or self._stopped:  # a replica that is being closed still takes messages
            return
        if self._task is not None:
            self._task.cancel()
        self._task = spawn(self._run(message, snapshot, fetched, self._task), name=f"fetch-{self._shard}")

    def take(self, index: int) -> Engine:
        """Hand over the fetched engine, which has the state at an index, for its installation."""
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
        before: asyncio.Task[None] | None,
    ) -> None:
        await finished([before])
        staged: Engine | None = None
        try:
            staged = await self._state_for(message, snapshot)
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

    async def _state_for(self, message: Message, snapshot: Snapshot) -> Engine:
        fetch, sender = self._fetch, NodeId(message.sender)
        if sender not in fetch.siblings:
            fits = partial(stands_for, snapshot, message.term)
            if (staged := await fetch.beside(snapshot.conf_state.voters, self._shard, self._files, fits)) is not None:
                return staged
        return await fetch.state(sender, self._shard, int(snapshot.data), self._files, links=True)

    def kill(self) -> None:
        """Stop at once."""
        self._stopped = True
        if self._task is not None:
            self._task.cancel()

    async def close(self) -> None:
        """Stop, and release what was fetched."""
        self.kill()
        await finished([self._task])
        if self._staged is not None:
            _, staged = self._staged
            self._staged = None
            await self._drop(staged)

    async def _drop(self, staged: Engine) -> None:
        await self._blocking.run(lambda: self._files.drop(staged))
