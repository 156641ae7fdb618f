"""Implements the receiving side of a snapshot: pulls another node's pinned state into a staging engine.

The sender *pins* a state to keep it readable while it is pulled (`pins`). The state is pulled as files if possible, and
otherwise as key-value pairs. `transfer` describes the messages.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from functools import partial
from typing import Protocol

from msgspec.structs import replace

from shardforge.errors import DatabaseError, StorageError
from shardforge.ids import NodeId, ShardId
from shardforge.ports import Blocking, Clock, Network
from shardforge.rpc.calls import pack, unpack
from shardforge.shard.snapshot.pins import IDLE_SECONDS
from shardforge.shard.snapshot.transfer import (
    FILE_PIECE,
    LIST_FILES,
    METHOD,
    PLACE,
    PRESENT,
    TAKEN,
    Pull,
    PullFile,
    PullFiles,
    SnapshotCounters,
    unpack_bytes,
    unpack_piece,
)
from shardforge.storage.engine import Engine
from shardforge.storage.file_sets import Import, ListedFile
from shardforge.storage.files import off_loop

TIMEOUT_SECONDS = 5.0
ATTEMPTS = 4
"""The maximum attempts for one piece. After the last one fails, the leader starts over with a newer state."""
PAUSE_SECONDS = 0.25
TAKEN_SECONDS = 0.5
SIBLING_SECONDS = IDLE_SECONDS / 2
"""The timeout for hard-linking the files of a replica in another process on this machine.

A longer attempt would outlast the leader's pinned state, and the leader's next snapshot announcement would cancel it.
"""
_UNREADABLE = ("XX001", "58030")
"""The SQLSTATEs for a corrupt file and for a disk read error."""

log = logging.getLogger("shardforge.shard")


class RateLimiter:
    """A shared rate limiter in bytes per second, which leaves capacity for clients. Times are monotonic."""

    def __init__(self, bytes_per_second: float) -> None:
        self._rate = bytes_per_second
        self._next_free_at = 0.0
        """The time at which the bytes transferred so far would be complete at the configured rate."""

    def wait(self, now: float) -> float:
        """Return how many seconds the next piece has to wait."""
        return max(0.0, self._next_free_at - now)

    def took(self, size: int, now: float) -> None:
        """Account for transferred bytes. Unused capacity does not accumulate."""
        self._next_free_at = max(self._next_free_at, now) + size / self._rate


class Staging(Protocol):
    """Where a replica stages an incoming snapshot. `ShardFiles` implements this."""

    @property
    def kind(self) -> str: ...
    def receive(self) -> Import: ...
    def stage(self) -> Engine: ...
    def drop(self, staged: Engine) -> None: ...


class Fetch:
    """Pulls snapshots for the replicas of one node."""

    def __init__(
        self, network: Network, blocking: Blocking, clock: Clock, counters: SnapshotCounters, pace: RateLimiter
    ) -> None:
        """All snapshots share the rate limit `pace`."""
        self.siblings: Collection[NodeId] = ()
        """The other processes of this machine, whose files can be hard-linked."""
        self.pulled: dict[ShardId, int] = {}
        """The bytes received so far for each snapshot that is being pulled."""
        self._limiter = pace
        self._counters = counters
        self._network = network
        self._blocking = blocking
        self._clock = clock

    async def state(self, node: NodeId, shard: ShardId, pin: int, staging: Staging, *, links: bool = False) -> Engine:
        """Return a staged engine with the state that `node` has pinned as `pin`, or a later one. Raises DatabaseError.

        With `links`, a sibling's files are hard-linked. A repair must not do that, because the sibling may share the
        corrupt files.
        """
        self._counters.receiving += 1
        try:
            staged = await self._from_files(node, shard, pin, staging, links and node in self.siblings)
            if staged is None:
                staged = await self._from_pairs(node, shard, pin, staging)
        finally:
            self._counters.receiving -= 1
            self.pulled.pop(shard, None)
        self._counters.received += 1
        return staged

    async def present(
        self, nodes: Iterable[NodeId], shard: ShardId, staging: Staging, *, links: bool = False
    ) -> Engine:
        """Return a staged engine with a shard's current state, from the first of `nodes` that has a healthy replica."""
        refusal: DatabaseError = StorageError(f"no other node has shard {shard}", "55000")
        for node in nodes:
            try:
                pin = await self._network.call(node, PRESENT, str(shard).encode(), TIMEOUT_SECONDS)
            except DatabaseError as error:
                refusal = error
            else:
                return await self.state(node, shard, int(pin), staging, links=links)
        raise refusal

    async def beside(
        self, members: Collection[int], shard: ShardId, staging: Staging, fits: Callable[[Engine], bool]
    ) -> Engine | None:
        """Return a staged engine from a member on this machine, if it has a state that `fits` now or shortly."""
        siblings = [node for node in self.siblings if node in members]
        try:
            async with asyncio.timeout(SIBLING_SECONDS):
                while siblings:
                    staged, is_kept = await self.present(siblings, shard, staging, links=True), False
                    try:
                        if is_kept := fits(staged):
                            return staged
                    finally:
                        if not is_kept:
                            await self._blocking.run(partial(staging.drop, staged))
                    await self._clock.sleep(PAUSE_SECONDS)
        except (DatabaseError, TimeoutError) as error:
            log.info("could not copy shard %d from another process on this machine: %r", shard, error)
        return None

    # ---- files -----------------------------------------------------------------------------------

    async def _from_files(self, node: NodeId, shard: ShardId, pin: int, staging: Staging, links: bool) -> Engine | None:
        """Fetch the state as files. Return None if it has to be pulled as key-value pairs instead."""
        request = pack(PullFiles(shard, pin, staging.kind))
        files = await self._ask(node, shard, LIST_FILES, request, lambda answer: unpack(answer, list[ListedFile]))
        if not files:
            return None
        link_path = await self._ask(node, shard, PLACE, request, os.fsdecode) if links else ""
        target = staging.receive()
        try:
            for file in await self._on_disk(partial(target.begin, files, link_path)):
                await self._pull_file(node, PullFile(shard, pin, file.name, 0), file, target)
            staged = await self._on_disk(target.finish)
            with suppress(DatabaseError):  # otherwise the sender releases the files after a timeout
                await self._network.call(node, TAKEN, request, TAKEN_SECONDS)
        except BaseException as error:
            await self._blocking.run(target.drop)
            if not isinstance(error, DatabaseError) or error.sqlstate not in _UNREADABLE:
                raise
            # The sender reads pairs through its engine, which detects the corruption and triggers a repair.
            log.warning("fetching shard %d from node %d as key-value pairs: %s", shard, node, error)
            return None
        return staged

    async def _pull_file(self, node: NodeId, pull: PullFile, file: ListedFile, target: Import) -> None:
        while True:
            data = await self._ask(node, pull.shard, FILE_PIECE, pack(pull), unpack_bytes)
            await self._on_disk(partial(target.write, file, pull.offset, data))
            pull = replace(pull, offset=pull.offset + len(data))
            if pull.offset >= file.size:
                return

    async def _on_disk[T](self, work: Callable[[], T]) -> T:
        return await off_loop(self._blocking, work, "store a snapshot")

    # ---- pairs -----------------------------------------------------------------------------------

    async def _from_pairs(self, node: NodeId, shard: ShardId, pin: int, staging: Staging) -> Engine:
        staged = await self._blocking.run(staging.stage)
        try:
            await self.pull(node, shard, pin, staged)
        except BaseException:
            await self._blocking.run(partial(staging.drop, staged))
            raise
        return staged

    async def pull(self, node: NodeId, shard: ShardId, pin: int, staged: Engine) -> None:
        """Fill `staged` with the pairs of the state that `node` has pinned as `pin`. Raises DatabaseError."""
        after, last = b"", False
        while not last:
            pairs, last = await self._ask(node, shard, METHOD, pack(Pull(shard, pin, after)), unpack_piece)
            if pairs:
                after = pairs[-1][0]
                await self._blocking.run(partial(staged.write, pairs))

    async def _ask[T](
        self, node: NodeId, shard: ShardId, method: str, body: bytes, unpacked: Callable[[bytes], T]
    ) -> T:
        """Make a rate-limited call, and retry it if its response is lost or corrupt."""
        for attempt in range(ATTEMPTS):
            await self._clock.sleep(self._limiter.wait(self._now()))
            try:
                answer = await self._network.call(node, method, body, TIMEOUT_SECONDS)
                self._counters.received_bytes += len(answer)
                self.pulled[shard] = self.pulled.get(shard, 0) + len(answer)
                self._limiter.took(len(answer), self._now())
                return unpacked(answer)
            except DatabaseError as error:
                if error.sqlstate == "55000" or attempt + 1 == ATTEMPTS:
                    raise
                await self._clock.sleep(PAUSE_SECONDS)
        raise AssertionError("the last attempt returns or raises")

    def _now(self) -> float:
        return self._clock.monotonic_ns() / 1e9
