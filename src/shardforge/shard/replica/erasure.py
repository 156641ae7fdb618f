"""Removes deleted values from one replica's log and data files, after it has applied an `Erase`.

Progress is kept only in memory. The controller asks until every replica is clean, so a restarted replica, or one with a
new engine, repeats the steps, which then find little to do (docs/internals/erasure.md).

Invariant: the log is truncated only up to what the engine has on disk.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from shardforge.errors import DatabaseError
from shardforge.ids import META_SHARD, Bounds, Timestamp
from shardforge.scheduler.waiting import finished, spawn
from shardforge.shard.replica.context import ReplicaContext
from shardforge.shard.replica.log_writer import LogWriter
from shardforge.shard.replica.machine import StateMachine
from shardforge.shard.replica.member import GroupMember
from shardforge.shard.state.command import Erase
from shardforge.shard.state.erasure import mark_of
from shardforge.storage import mvcc

POLL_SECONDS: Final = 0.25
LAG_NS: Final = 30_000_000_000
"""How long a leader keeps its log for a member that lacks entries. After that, the member gets a snapshot."""


def mark_for(machine: StateMachine, until: Timestamp) -> Erase:
    """Return the mark that a replica needs now. A split or merge outdates it, as it may bring in deleted values."""
    return Erase(until, machine.descriptor.epoch, machine.state.merge_attempt)


def mark_since(machine: StateMachine, until: Timestamp) -> Erase | None:
    """Return a replica's mark, unless it is outdated or below `until`. Raises DamageError."""
    mark = mark_of(machine.engine)
    if mark is None or replace(mark, keeps_keys=False) != mark_for(machine, max(until, mark.until)):
        return None
    return mark


class _Order(NamedTuple):
    mark: Erase
    spans: Sequence[Bounds]
    turn: asyncio.Lock


class Eraser:
    """Cleans one replica's files. The replica's pump starts it, and changes the log on its behalf."""

    def __init__(
        self,
        machine: StateMachine,
        group: GroupMember,
        writer: LogWriter,
        context: ReplicaContext,
        wake: Callable[[], None],
        failed: Callable[[OSError | DatabaseError], None],
    ) -> None:
        """`wake` makes the pump reopen the engine if a full disk has stopped it, and call `work`."""
        self._machine = machine
        self._group = group
        self._writer = writer
        self._with = context
        self._wake = wake
        self._failed = failed
        self._order: _Order | None = None
        self._done: _Order | None = None
        self._task: asyncio.Task[None] | None = None
        self._awaited = ""
        self._is_on_thread = False
        self._cut_to = 0
        """The index up to which the pump is to truncate the log, or 0."""

    def advance(self, mark: Erase, spans: Sequence[Bounds], turn: asyncio.Lock) -> str:
        """Start or continue cleaning a marked replica. Return what it is waiting for, or "" once it is clean.

        `turn` serializes the node's compactions, each of which occupies a thread.
        """
        order = _Order(mark, spans, turn)
        if self._order != order:
            self._order = order
        if self._done != order:
            self._wake()
            return self._awaited or "its turn"
        is_copied = self._machine.pins.pullers() or self._machine.id in self._with.fetch.pulled
        return "a copy to another node" if is_copied else ""

    async def work(self) -> None:
        """Run the steps that use the log. The pump calls this between two entries."""
        machine, order = self._machine, self._order
        if cut_to := self._cut_to:
            await self._writer.cut(cut_to)
            self._cut_to = 0
        is_idle = self._task is None or self._task.done()
        if order is not None and order != self._done and is_idle and not self._with.disk.full:
            await machine.room.found_for(partial(self._with.blocking.run, machine.log.begin_segment))
            self._task = spawn(self._run(order, machine.log.last_index), name=f"erase-{machine.id}")

    async def _run(self, order: _Order, old_end: int) -> None:
        try:
            await self._clean_engine(order)
            await self._drop_log(order, old_end)
        except (OSError, DatabaseError) as error:
            self._awaited = "a failed step, which is retried"
            self._failed(error)
        else:
            self._awaited, self._done = "", order

    async def _clean_engine(self, order: _Order) -> None:
        steps = self._machine.engine.erase_in_steps([mvcc.versions_of(start, end) for start, end in order.spans])
        is_held: bool | None = False
        while is_held is not None:
            await self._wait(order, "free disk space", lambda: not self._with.disk.space.pressure)
            self._awaited = "an open cursor" if is_held else "a compaction"
            async with order.turn:
                is_held = await self._on_thread(order, lambda: next(steps, None))
            if is_held:
                await self._with.clock.sleep(POLL_SECONDS)

    async def _drop_log(self, order: _Order, old_end: int) -> None:
        """Remove the log's segments that end at or before `old_end`."""
        machine, group, clock = self._machine, self._group, self._with.clock
        await self._wait(order, "its leader", lambda: machine.applied >= min(old_end, machine.log.last_index))
        cut_to, lag_ends_ns = min(old_end, machine.applied), clock.monotonic_ns() + LAG_NS
        await self._on_thread(order, machine.engine.flush)
        if machine.id == META_SHARD:  # a node that was once alone has a copy of the catalog, with its statistics
            await self._on_thread(order, partial(machine.files.copy_catalog, machine.engine, cut_to))

        def may_cut() -> bool:
            nonlocal lag_ends_ns
            if machine.pins.pullers():  # the receiver of a snapshot needs the entries that follow it
                lag_ends_ns = clock.monotonic_ns() + LAG_NS
            has_laggards = group.is_leader and min(group.followers().values(), default=cut_to) < cut_to
            return not self._with.keeps_logs() and (not has_laggards or clock.monotonic_ns() >= lag_ends_ns)

        await self._wait(order, "a lagging replica", may_cut)
        self._cut_to = cut_to
        self._wake()
        await self._wait(order, "its log", lambda: not self._cut_to)

    async def _wait(self, order: _Order, what: str, holds: Callable[[], bool]) -> None:
        self._check(order)
        while not holds():
            self._awaited = what
            await self._with.clock.sleep(POLL_SECONDS)
            self._check(order)

    async def _on_thread[T](self, order: _Order, call: Callable[[], T]) -> T:
        self._check(order)
        self._is_on_thread = True
        try:
            result = await self._with.blocking.run(call)
        finally:
            self._is_on_thread = False
        self._check(order)
        return result

    def _check(self, order: _Order) -> None:
        if self._order is not order:
            raise asyncio.CancelledError

    def forget(self) -> None:
        """Abandon the progress, because the engine is replaced or closed. A step on a thread runs to its end."""
        self._order = self._done = None
        self._cut_to = 0
        if self._task is not None and not self._is_on_thread:
            self._task.cancel()

    async def stop(self) -> None:
        """Like `forget`, but wait until the engine is no longer used."""
        self.forget()
        await finished([self._task])

    def kill(self) -> None:
        """Stop immediately."""
        self._is_on_thread = False
        self.forget()
