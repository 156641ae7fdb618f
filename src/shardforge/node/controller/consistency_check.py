"""Verifies that a shard's replicas are identical, by having each hash its engine at the same applied index.

Any node forwards the request to the controller, which forwards it to the shard's leader. The leader picks an index
slightly ahead of its log, asks every member to watch for it, and advances the log to it. Each member takes a snapshot
of its engine when it applies that entry, and computes a digest of it (`digests`). State machines at the same index are
identical byte for byte, including the applied index and the membership, so any difference is corruption or a bug. If a
member has already passed the index, the leader retries with one further ahead.

Source: CockroachDB's consistency checker, which has replicas compute a checksum at one command of the log.
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

import msgspec
from msgspec.structs import asdict

from shardforge import unpatched
from shardforge.cluster.goal import nodes_of
from shardforge.errors import ConsensusError, DatabaseError, StorageError
from shardforge.ids import NodeId, ShardId
from shardforge.node.controller.boundaries import cut_keys
from shardforge.node.controller.digests import begin_in_worker, digest_of, flush_ahead
from shardforge.ports import Blocking
from shardforge.rpc.calls import LONG_CALL_SECONDS, NOTHING, Calls, Method
from shardforge.scheduler.waiting import shielded
from shardforge.shard.host.host import Host
from shardforge.shard.replica.replica import Replica
from shardforge.sql.bulk.choice import Chooser
from shardforge.sql.bulk.workers import Workers
from shardforge.sql.session.instance import Instance
from shardforge.storage.digest import Summary
from shardforge.storage.engine import Outline, Snapshot

DIGEST_SECONDS = 240.0
"""The timeout for computing a replica's digest, per gigabyte of its size, rounded up."""
REFUSED_PAUSE_SECONDS = 0.05
ARRIVE_SECONDS = 20.0
"""How long a member may take to apply the entry."""
AHEAD = (4, 32, 256, 2048)
"""How many entries past the end of the leader's log the snapshot index is, in each successive attempt."""

log = logging.getLogger("shardforge.cluster")


class Watch(msgspec.Struct, frozen=True, array_like=True):
    """Identifies a shard's state at a log index."""

    shard: ShardId
    index: int


class Digest(msgspec.Struct, frozen=True, array_like=True):
    """A summary of a replica's data: a hash of all keys and values, the number of pairs, and their total size."""

    digest: str
    pairs: int
    bytes: int


VERIFY = Method("verify", ShardId, dict[str, Any], LONG_CALL_SECONDS)
"""Asks the controller, through any node, to compare one shard's replicas."""
COMPARE = Method("verify.led", ShardId, dict[str, Any], LONG_CALL_SECONDS)
"""Asks a shard's leader to compare the replicas."""
WATCH = Method("digest.watch-blocks", Watch, NOTHING, 2.0)
"""Asks a node to snapshot a shard at a future index. Fails if that entry is already applied."""
PREPARE = Method("digest.prepare", ShardId, NOTHING, 5.0)
"""Asks a node to flush a shard's engine, so that the checkpoint at the index delays the next entry only briefly."""
TAKE = Method("digest.take", Watch, Digest, DIGEST_SECONDS)
"""Requests the digest of the snapshot."""


class _Kept:
    """A snapshot that is waiting to be digested. There is at most one per shard."""

    def __init__(self, index: int) -> None:
        self.index = index
        self.in_worker: asyncio.Task[Summary | None] | None = None
        self.state: asyncio.Future[Snapshot] = asyncio.get_running_loop().create_future()

    def close(self) -> None:
        if self.state.done() and not self.state.cancelled():
            self.state.result().close()
        self.state.cancel()
        if self.in_worker is not None:
            self.in_worker.cancel()


class Verification:
    """Handles one node's part of a consistency check, and coordinates the check for shards that it leads."""

    def __init__(
        self,
        host: Host,
        blocking: Blocking,
        calls: Calls,
        leader: Callable[[ShardId], NodeId | None],
        instance: Callable[[], Instance | None],
    ) -> None:
        """`leader` returns a shard's leader as the controller knows it, and raises QueryError for an unknown shard."""
        self._host = host
        self._blocking = blocking
        self._calls = calls
        self._leader = leader
        self._instance = instance
        self._kept: dict[ShardId, _Kept] = {}
        self._shard_locks: defaultdict[ShardId, asyncio.Lock] = defaultdict(asyncio.Lock)
        calls.serve(VERIFY, self._on_verify)
        calls.answer(COMPARE, self._compare_as_leader)
        calls.answer(PREPARE, self._prepare)
        calls.answer(WATCH, self._watch)
        calls.answer(TAKE, self._take)

    def _workers(self) -> Workers | None:
        instance = self._instance()
        return None if instance is None else instance.workers

    # ---- entry points on this node ---------------------------------------------------------------

    async def verify(self, shard: ShardId) -> dict[str, Any]:
        """Compare a shard's replicas, through the controller. Raises DatabaseError."""
        return await self._calls.to_controller(VERIFY, shard)

    async def _on_verify(self, shard: ShardId) -> dict[str, Any]:
        leader = self._leader(shard)
        if leader is None:
            raise ConsensusError(f"shard {shard} has no leader at present", hint="Try again in a moment.")
        return await self._calls.to(leader, COMPARE, shard)

    async def _compare_as_leader(self, shard: ShardId) -> dict[str, Any]:
        """Compare the replicas of a shard that this node leads. Also report its unsafe boundaries (`boundaries`)."""
        replica = self._host.find(shard)
        if replica is None or not replica.led_term:
            raise ConsensusError(f"shard {shard} is not led by this node", hint="Try again.")
        instance, engine = self._instance(), Outline(replica.machine.engine)
        cut = cut_keys(None if instance is None else instance.catalog, engine, replica.descriptor.span)
        result = await self._compare(replica) | {"cut": {at.hex(): key.hex() for at, key in cut.items()}}
        if not result["equal"]:
            log.error("replicas of shard %d differ at entry %d: %s", shard, result["index"], result)
        return result

    # ---- a member's part -------------------------------------------------------------------------

    async def _prepare(self, shard: ShardId) -> None:
        replica = self._host.find(shard)
        if replica is not None and replica.machine.size_bytes >= Chooser(self._workers()).threshold("digest"):
            await flush_ahead(replica.machine, self._blocking)

    async def _watch(self, watch: Watch) -> None:
        replica = self._host.find(watch.shard)
        if replica is None or replica.failure is not None:
            raise StorageError(f"shard {watch.shard} has no working replica on node {self._host.node}")
        pending = _Kept(watch.index)

        def keep() -> None:
            if not pending.state.done():
                pending.state.set_result(replica.machine.engine.snapshot())
                if workers := Chooser(self._workers()).choose("digest", replica.machine.size_bytes):
                    pending.in_worker = begin_in_worker(replica.machine, workers)

        if not replica.machine.when_applied(watch.index, keep):
            raise StorageError(f"entry {watch.index} is applied already", "55000")
        self._let_go(watch.shard)
        self._kept[watch.shard] = pending
        asyncio.get_running_loop().call_later(_digest_seconds(replica), lambda: self._let_go(watch.shard, pending))

    def _let_go(self, shard: ShardId, only: _Kept | None = None) -> None:
        pending = self._kept.get(shard)
        if pending is not None and (only is None or pending is only):
            del self._kept[shard]
            pending.close()

    async def _take(self, watch: Watch) -> Digest:
        pending = self._kept.get(watch.shard)
        if pending is None or pending.index != watch.index:
            raise StorageError("the state to be digested is not kept any more", "55000")
        del self._kept[watch.shard]  # otherwise another check could close the snapshot while it is being read
        try:
            async with asyncio.timeout(ARRIVE_SECONDS):
                state = await shielded(pending.state)
            return Digest(*await digest_of(state, pending.in_worker, self._blocking))
        except TimeoutError as error:
            message = f"node {self._host.node} has not applied entry {watch.index}"
            raise ConsensusError(message) from error
        finally:
            pending.close()

    # ---- the leader's part --------------------------------------------------------------------------

    async def _compare(self, replica: Replica) -> dict[str, Any]:
        nodes = sorted(nodes_of(replica.group.members))
        async with self._shard_locks[replica.id]:  # a member holds only one snapshot per shard until it is taken
            watch, failed = await self._take_snapshots(replica, nodes)
        ready_nodes = sorted(nodes_of(replica.group.members).intersection(nodes) - failed.keys())
        take = TAKE._replace(seconds=_digest_seconds(replica))
        digests = [self._calls.to(node, take, watch) for node in ready_nodes]
        results = dict(zip(ready_nodes, await asyncio.gather(*map(_outcome, digests)), strict=True))
        members = nodes_of(replica.group.members)  # a replica that has moved away meanwhile may never get the entry
        return _compared(watch, {node: one for node, one in {**failed, **results}.items() if node in members})

    async def _take_snapshots(self, replica: Replica, nodes: list[NodeId]) -> tuple[Watch, dict[NodeId, DatabaseError]]:
        """Have the nodes take snapshots at one index. Returns that index, and the nodes that failed."""
        watch = Watch(replica.id, 0)
        failed: dict[NodeId, DatabaseError] = {}
        prepared = [self._calls.to(node, PREPARE, replica.id) for node in nodes]
        await asyncio.gather(*map(_outcome, prepared))
        for ahead in AHEAD:
            watch = Watch(replica.id, replica.group.last_index + ahead)
            calls = [self._calls.to(node, WATCH, watch) for node in nodes]
            responses = await asyncio.gather(*map(_outcome, calls))
            failed = {node: one for node, one in zip(nodes, responses, strict=True) if isinstance(one, DatabaseError)}
            if not any(error.sqlstate == "55000" for error in failed.values()):
                break
        await fill_log(replica, watch.index)
        return watch, failed


def _digest_seconds(replica: Replica) -> float:
    return DIGEST_SECONDS * (1 + (replica.machine.size_bytes >> 30))


async def fill_log(replica: Replica, index: int) -> None:
    """Append no-op entries until `index` is applied. Raises ConsensusError if this node loses the leadership."""
    term = replica.led_term
    while (applied := replica.machine.applied) < index:
        if not term or replica.led_term != term:
            raise ConsensusError(f"shard {replica.id} has another leader now", hint="Try again in a moment.")
        await replica.drain()
        if replica.machine.applied == applied:  # a leader that is transferring or out of space rejects immediately
            await unpatched.sleep(REFUSED_PAUSE_SECONDS)


async def _outcome[R](answer: Awaitable[R]) -> R | DatabaseError:
    """Return a member's response, or its error."""
    try:
        return await answer
    except DatabaseError as error:
        return error


def _compared(watch: Watch, results: Mapping[NodeId, Digest | DatabaseError]) -> dict[str, Any]:
    """Build one shard's result. The most common digest counts as correct, and the lowest node id breaks ties."""
    digests = [one.digest for _, one in sorted(results.items()) if isinstance(one, Digest)]
    majority_digest = max(digests, key=digests.count, default="")
    replicas: list[dict[str, Any]] = []
    for node, one in sorted(results.items()):
        if isinstance(one, Digest):
            fields = {**asdict(one), "differs": one.digest != majority_digest, "error": None}
        else:
            fields = {
                "digest": None,
                "pairs": None,
                "bytes": None,
                "differs": False,
                "error": one.message,
            }
        replicas.append({"node": node, **fields})
    return {
        "id": watch.shard,
        "index": watch.index,
        "equal": len(set(digests)) <= 1,
        "complete": len(digests) == len(results),
        "replicas": replicas,
    }
