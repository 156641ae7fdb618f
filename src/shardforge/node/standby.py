"""Handles the `shardforge standby` commands, and reports a standby cluster's status and metrics.

A standby cluster keeps a copy of a primary cluster by applying the primary's backups. The *standby record* is a stored
row that holds the source of those backups and the progress. This module only receives the commands (follow, promote,
demote and so on), and `Roles` executes them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace

from shardforge.backup.standby.record import DEMOTION_UNDONE, PROMOTED_KEY, RECORD_KEY, Record, read_record, record_in
from shardforge.backup.standby.roles import Roles
from shardforge.backup.standby.source import OpenFollowed
from shardforge.backup.standby.status import Activity, described
from shardforge.config.live import ClusterRole, LiveConfig
from shardforge.errors import ConsensusError, DatabaseError
from shardforge.rpc.calls import NOTHING, Calls, Method
from shardforge.telemetry.counters import Labelled

if TYPE_CHECKING:
    from shardforge.sql.session.instance import Instance
    from shardforge.storage.newest_cache import Entry


FOLLOW: Final = Method("standby.follow", tuple[str, str, float], NOTHING)
PROMOTE: Final = Method("standby.promote", tuple[int, bool, bool], tuple[int, str])
TAKE_OVER: Final = Method("standby.take_over", NOTHING, str)
DEMOTE: Final = Method("standby.demote", bool, int)
RESYNC: Final = Method("standby.resync", tuple[str, str, float], NOTHING)
LACKING: Final = Method("standby.lacking", NOTHING, list[str])
METHODS: Final[tuple[Method[Any, Any], ...]] = (FOLLOW, PROMOTE, TAKE_OVER, DEMOTE, RESYNC, LACKING)
_HALF_PROMOTED: Final = "its promotion has not ended: run `shardforge standby promote` again"
_HALF_FOLLOWING: Final = (
    "it has no source to follow: run `shardforge standby follow` again, or `shardforge standby promote`"
)


class StandbyOperations:
    """Changes the cluster's role at an operator's request, and reports that role."""

    def __init__(
        self,
        live: LiveConfig,
        calls: Calls,
        instance: Callable[[], Instance | None],
        open_followed: OpenFollowed,
        activity: Callable[[Record], Activity],
    ) -> None:
        self._activity = activity
        self._open_followed = open_followed
        self._live = live
        self._instance = instance
        self._record: Record | None = None
        """The last standby record that was read.

        The status uses this copy while a backup is being committed, because reading the row would then have to wait.
        """
        calls.answer(FOLLOW, lambda request: self._carry_out(lambda roles: roles.follow(*request)))
        calls.answer(RESYNC, lambda request: self._carry_out(lambda roles: roles.follow(*request, resync=True)))
        calls.answer(LACKING, lambda _: self._carry_out(Roles.lacking))
        calls.answer(PROMOTE, self._on_promote)
        calls.answer(TAKE_OVER, lambda _: self._carry_out(Roles.take_over))
        calls.answer(DEMOTE, lambda back_up: self._carry_out(lambda roles: roles.demote(back_up=back_up)))

    async def _on_promote(self, request: tuple[int, bool, bool]) -> tuple[int, str]:
        to_us, now, force = request
        return await self._carry_out(lambda roles: roles.promote(to_us, now=now, force=force))

    async def _carry_out[T](self, change: Callable[[Roles], Awaitable[T]]) -> T:
        """Run a role change to completion even if the caller disconnects.

        Raises: 57P03 if the incarnation ends first.
        """
        instance = self._instance()
        if instance is None:
            raise _not_serving()
        results: list[T] = []
        failures: list[DatabaseError] = []

        async def work(instance: Instance) -> None:
            try:
                results.append(await change(Roles(instance, self._open_followed)))
            except DatabaseError as error:
                failures.append(error)

        task = instance.tasks.spawn(work(instance))
        await asyncio.wait({task})
        if task.cancelled():
            raise _not_serving()
        task.result()
        if failures:
            raise failures[0]
        return results[0]

    def status(self) -> dict[str, Any]:
        """The keys `role` and `standby` of the status document. Only the controller knows the second."""
        return {"role": self._live.role.value, "standby": self._progress()}

    def metrics(self) -> dict[str, Labelled]:
        """The metrics of a standby. They have samples only at its controller."""
        found = self._progress() or {}
        values = {f"standby_{key}": found.get(key) for key in ("behind_seconds", "delay_seconds", "failing")}
        return {name: Labelled((), {} if value is None else {(): value}) for name, value in values.items()}

    def _progress(self) -> dict[str, Any] | None:
        instance = self._instance()
        if instance is None or self._live.role is not ClusterRole.STANDBY:
            self._record = None
            return None
        coordinator = instance.store.coordinator
        if coordinator.router.shard_of(RECORD_KEY).local is None:
            self._record = None
        elif (newest := coordinator.try_newest(RECORD_KEY)) is not None:
            self._record = record_in(newest[1]) or _unfinished_record(coordinator.try_newest(PROMOTED_KEY))
        record = self._record
        return None if record is None else described(record, self._activity(record), instance.clock.wall_us())


def _unfinished_record(promoted: Entry | None) -> Record:
    """Build a placeholder for the status of a standby that has no stored standby record.

    The row is missing only while a `promote` or `follow` command is unfinished. The placeholder's error tells the
    operator which command to rerun.
    """
    last = None if promoted is None else record_in(promoted[1])
    if last is None or last == DEMOTION_UNDONE:
        return Record("", error=_HALF_FOLLOWING)
    return replace(last, error=_HALF_PROMOTED)


async def replayed_us(instance: Instance) -> int:
    """The time up to which a standby has applied the primary's commits, or 0."""
    record = await read_record(instance.store.coordinator)
    return 0 if record is None else record.applied_us


def _not_serving() -> ConsensusError:
    return ConsensusError("this node does not serve at present", hint="Try again in a moment.")
