"""Carries out an erasure in one process: in the shards that it leads, in its replicas, and in its other files.

The controller repeats its `Order` until the process responds that nothing is left. Each call starts the steps that are
due and returns at once, so calls may be lost or repeated (docs/internals/erasure.md).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from shardforge.errors import DatabaseError
from shardforge.ids import ShardId, Timestamp
from shardforge.rpc.calls import Method
from shardforge.scheduler.waiting import Tasks
from shardforge.shard.leader.erasure import BACKUP, ShardErasure
from shardforge.shard.leader.leader import Leader
from shardforge.shard.replica.erasure import mark_since
from shardforge.shard.replica.replica import Replica
from shardforge.sql.ddl.erasure import SINCE, Scope
from shardforge.storage.layout import DataDirectory
from shardforge.txn.store import Store


class Order(msgspec.Struct, frozen=True, array_like=True):
    """Asks a process to erase what was deleted up to `until`. No snapshot in the cluster is older."""

    until: Timestamp
    scope: Scope


ERASE: Final = Method("erasure.advance", Order, list[str], since=SINCE)
"""Returns what the process is waiting for, which is nothing once it is clean."""

type Cleaner = Callable[[Scope], Awaitable[None]]
"""Removes the columnar copy and the vector indexes. Raises DatabaseError or OSError."""


class ProcessErasure:
    """Responds to the controller's orders during one incarnation."""

    def __init__(self, store: Store, erase_copies: Cleaner, directory: DataDirectory | None, tasks: Tasks) -> None:
        self._host = store.host
        self._leaders = store.services.leaders
        self._erase_copies = erase_copies
        self._directory = directory
        self._tasks = tasks
        self._attempts: dict[ShardId, tuple[ShardErasure, asyncio.Task[None]]] = {}
        self._scans, self._compactions = asyncio.Lock(), asyncio.Lock()
        self._cleaning: asyncio.Task[None] | None = None
        self._cleaned_until = Timestamp(0)
        store.membership.calls.answer(ERASE, self._advance)

    async def _advance(self, _sender: int, order: Order) -> list[str]:
        self._attempts = {shard: attempt for shard, attempt in self._attempts.items() if not attempt[1].done()}
        awaited = {self._advance_replica(replica, order) for replica in self._host.replicas}
        awaited.add("a repair" if self._host.lost else "")
        if self._cleaned_until < order.until:
            awaited.add("the removal of files")
            if self._cleaning is None or self._cleaning.done():
                self._cleaning = self._tasks.spawn(self._clean(order), "erasure")
        awaited.discard("")
        if self._directory is not None and awaited <= {BACKUP}:  # only now, as a repair may set more files aside
            await self._host.blocking.run(self._directory.delete_damaged)
        return sorted(awaited)

    def _advance_replica(self, replica: Replica, order: Order) -> str:
        if not replica.is_whole or replica.id in self._host.frozen:
            return "a repair or a copy"
        if replica.machine.merge_copy is not None:  # its pages may have brought deleted values into the neighbour
            return "a merge"
        try:
            mark = mark_since(replica.machine, order.until)
        except DatabaseError:
            return "a repair"
        leader, awaited = self._leaders.led.get(replica.id), "a shard's leader"
        if leader is not None and (mark is None or mark.keeps_keys):
            awaited = self._advance_leader(leader, order)
        if mark is None:
            return awaited
        return replica.eraser.advance(mark, order.scope.spans, self._compactions) or (BACKUP if mark.keeps_keys else "")

    def _advance_leader(self, leader: Leader, order: Order) -> str:
        if (running := self._attempts.get(leader.replica.id)) is not None:
            attempt, task = running
            if attempt.leader is leader and attempt.until >= order.until:
                return attempt.awaited
            task.cancel()
        attempt = ShardErasure(leader, self._leaders.garbage, order.until, order.scope.spans)
        self._attempts[leader.replica.id] = attempt, leader.tasks.spawn(attempt.run(self._scans), "erasure")
        return attempt.awaited

    async def _clean(self, order: Order) -> None:
        await self._erase_copies(order.scope)
        self._cleaned_until = order.until
