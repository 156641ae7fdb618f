"""Manages replication slots: their use by sessions, and their maintenance by the controller (the meta shard's leader).

A slot is a row in the meta shard. It holds a consumer's position, and keeps the later row versions from being garbage
collected. It also records the session that acquired it last. To find out whether the slot is in use, that session's
process is asked whether the session still holds it. So a slot is free as soon as its session's node is lost. If an
unresponsive node keeps streaming, it stops at its next confirmation.

The controller periodically invalidates slots that lag too far, and drops those whose session or database is gone.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec.structs import replace

from shardforge.config.live import ClusterRole
from shardforge.encoding.keys import prefix_end
from shardforge.errors import QueryError, unsupported
from shardforge.ids import Timestamp
from shardforge.rpc.retry import Backoff, retry
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.sql.catalog.replication import slots
from shardforge.sql.catalog.replication.row_positions import Positions, advanced
from shardforge.sql.catalog.replication.slots import (
    PLUGIN,
    SLOTS_MAX,
    Sending,
    Slot,
    SlotState,
    all_slots,
    change_slot,
)
from shardforge.sql.session.cluster.activity import SENDING
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.state import SessionState
from shardforge.sql.session.transaction import read_only

TICK_SECONDS: Final = 5.0
"""The interval at which the controller checks the slots."""
RETRY_SECONDS: Final = 0.1
PATIENCE_SECONDS: Final = 1.0
"""How long a session waits for a slot that is in use. A consumer that just disconnected can still hold it."""
GRACE_SECONDS: Final = 60
"""The maximum lag of a slot while a disk is nearly full."""

log = logging.getLogger("shardforge.replication")


async def _is_used(instance: Instance, slot: Slot) -> bool:
    found = await SENDING.ask_session_owner(instance, slot.user, None) if slot.user else None
    return any(one.slot == slot.name and one.process_id == slot.user for one in found or ())


def _refuse_electric(name: str) -> None:
    """Reject the Electric sync service, which would silently miss changes. Only its slot name identifies it."""
    if name.startswith("electric_slot_"):
        hint = "It compares snapshots with the xids of the stream, which are numbered differently in ShardForge."
        raise unsupported("a slot for Electric", hint=hint)


def _invalidated_error(slot: Slot) -> QueryError:
    message = f'cannot read from logical replication slot "{slot.name}"'
    hint = "Drop the slot, and copy the tables again."
    return QueryError(message, "55000", detail=f"This slot has been invalidated because {slot.lost}.", hint=hint)


class SessionSlots:
    """Creates, acquires, advances and drops slots for one session. `Process.sending` records the slots it holds."""

    def __init__(self, session: SessionState) -> None:
        self._session = session

    async def create(self, name: str, plugin: str, *, temporary: bool) -> Timestamp:
        """Create a slot and return its position. Raises: 42710, 53400, 0A000."""
        session, coordinator = self._session, self._session.coordinator
        self._require_privileges()
        slots.check_name(name)
        _refuse_electric(name)
        if plugin != PLUGIN:
            raise unsupported(f'output plugin "{plugin}"', hint=f"Only {PLUGIN} is supported.")

        async def made(before: Slot | None) -> Slot:
            if before is not None and (not before.temporary or await _is_used(session.instance, before)):
                raise QueryError(f'replication slot "{name}" already exists', "42710")
            if before is None and len(await all_slots(coordinator)) >= SLOTS_MAX:
                raise QueryError("all replication slots are in use", "53400", hint="Drop one.")
            now = await coordinator.oracle.next()
            session.sending[name] = Sending(name, session.process_id)
            return Slot(name, session.catalog.database.id, now, now, temporary, session.process_id)

        had = name in session.sending
        try:
            await change_slot(coordinator, name, made)
            position = await coordinator.oracle.next()  # any garbage collection past this sees the new slot
            await self._change(name, lambda slot: advanced(slot, position))
            had = had or temporary
        finally:
            if not had:
                session.sending.pop(name, None)
        return position

    async def take(self, name: str) -> Slot:
        """Acquire a slot of this database until `give_back` is called. Raises: 42704, 55006, 55000."""
        session = self._session
        self._require_privileges()
        _refuse_electric(name)

        async def acquire(slot: Slot | None) -> Slot:
            slot = await self._require_free(name, slot)
            if slot.database != session.catalog.database.id:
                raise QueryError(f'replication slot "{name}" was not created in this database', "55000")
            if slot.lost:
                raise _invalidated_error(slot)
            session.sending.setdefault(name, Sending(name, session.process_id))
            return replace(slot, user=session.process_id)

        was_held = name in session.sending
        try:
            slot = await self._when_free(name, acquire, PATIENCE_SECONDS)
        except BaseException:
            if not was_held:
                session.sending.pop(name, None)
            raise
        assert slot is not None, "it is not dropped"
        return slot

    def give_back(self, slot: Slot) -> None:
        """Release a slot. A temporary slot remains owned by this session until the session ends."""
        if slot.temporary:
            self._session.sending[slot.name].streams = False
        else:
            del self._session.sending[slot.name]

    async def confirm(self, name: str, confirmed: Timestamp, positions: Positions, decoded: Timestamp) -> Slot:
        """Advance a slot to `confirmed`. Raises: 55006, 55000.

        `positions` has numbered the rows up to `decoded`. It determines from where decoding must restart to give the
        rows the same positions again.
        """
        kept, numbering = positions.restart(confirmed, decoded)

        def moved(slot: Slot) -> Slot:
            slot = replace(slot, confirmed=max(slot.confirmed, confirmed))
            return replace(slot, kept=kept, numbering=numbering) if kept > slot.kept else slot

        return await self._change(name, moved)

    async def note_peek(self, name: str, positions: Positions) -> None:
        """Store the row positions that a peek returned, without advancing the slot. Raises: 55006, 55000."""
        await self._change(name, partial(replace, peeked=positions.numbering))

    async def _change(self, name: str, change: Callable[[Slot], Slot]) -> Slot:
        """Update a slot that this session holds.

        Raises: 55006 if another session took it, 55000 if it is invalidated.
        """

        async def changed(slot: Slot | None) -> Slot:
            if slot is None or slot.user != self._session.process_id:
                raise QueryError(f'replication slot "{name}" was taken by another session', "55006")
            if slot.lost:
                raise _invalidated_error(slot)
            return change(slot)

        slot = await change_slot(self._session.coordinator, name, changed)
        assert slot is not None, "it is not dropped"
        return slot

    async def advance(self, name: str, position: int) -> int:
        """Run pg_replication_slot_advance and return the new position.

        Raises: 55000 if the slot is already past `position`.
        """
        slot = await self.take(name)
        try:
            if position < slot.confirmed:
                raise QueryError("cannot advance replication slot to a position that it has passed", "55000")
            reached = min(Timestamp(position), await self._session.coordinator.oracle.next())
            return (await self._change(name, lambda slot: advanced(slot, reached))).confirmed
        finally:
            self.give_back(slot)

    async def drop(self, name: str, *, wait: bool = False) -> None:
        """Drop a slot. Raises: 42704, or 55006 if another session holds it and `wait` is not set."""
        self._require_privileges()

        async def dropped(slot: Slot | None) -> None:
            await self._require_free(name, slot)

        await self._when_free(name, dropped, float("inf") if wait else PATIENCE_SECONDS)
        self._session.sending.pop(name, None)

    async def _when_free(self, name: str, decide: slots.Decision, seconds: float) -> Slot | None:
        change = partial(change_slot, self._session.coordinator, name, decide)
        return await retry(
            change, Backoff(RETRY_SECONDS, RETRY_SECONDS), when=lambda error: error.sqlstate == "55006", seconds=seconds
        )

    async def _require_free(self, name: str, slot: Slot | None) -> Slot:
        """Return the slot if it exists and no other session holds it. Raises: 55006, 42704."""
        session = self._session
        is_ours = slot is not None and slot.user == session.process_id
        if slot is not None and not is_ours and await _is_used(session.instance, slot):
            raise QueryError(f'replication slot "{name}" is active for PID {slot.user}', "55006")
        if slot is None or (slot.temporary and not is_ours):
            raise QueryError(f'replication slot "{name}" does not exist', "42704")
        return slot

    def _require_privileges(self) -> None:
        """Raise an error unless the user may use slots, and the node can write."""
        session = self._session
        if session.access is not None and not session.access.role.replication:
            raise QueryError("must be superuser or replication role to use replication slots", "42501")
        if session.stale is not None or session.instance.live.role is ClusterRole.STANDBY:
            raise read_only.refusal("a command on a replication slot", session.read_only_hint)


def slots_job(instance: Instance) -> Job:
    """Return the job that warns about lagging slots, invalidates them, and drops slots that can no longer be used."""

    async def end() -> None:
        instance.slot_states = []

    return Job("replication slots", Lifetime.CONTROLLER, partial(_review, instance, set()), TICK_SECONDS, end=end)


async def _review(instance: Instance, warned: set[tuple[str, Timestamp]]) -> None:
    coordinator = instance.store.coordinator
    leader = coordinator.router.shard_of(slots.PREFIX).local  # a transaction would wake an idle cluster
    rows = [] if leader is None else leader.applied.newest_in(slots.PREFIX, prefix_end(slots.PREFIX))
    found = [slots.decode_slot(value) for _, value in rows]
    used = {one.slot for process in await SENDING.ask_all(instance, None) for one in process} if found else ()
    instance.slot_states = [SlotState(slot, _age(instance, slot), slot.name in used) for slot in found]
    limit = instance.config.replication.slot_keep_sec
    lagging = {(slot.name, slot.kept) for slot in found if not slot.lost and _age(instance, slot) > limit / 2}
    for name, _ in sorted(lagging - warned):
        log.warning('replication slot "%s" is %d s behind, and will be invalidated at %d s', name, limit // 2, limit)
    warned.clear()
    warned.update(lagging)
    for slot in found:
        if await _reviewed_slot(instance, slot) != slot:
            updated = await change_slot(coordinator, slot.name, partial(_reviewed_slot, instance))
            if updated is not None and updated.lost:
                log.warning('replication slot "%s" was invalidated because %s', updated.name, updated.lost)


def _age(instance: Instance, slot: Slot) -> float:
    return instance.store.coordinator.oracle.age_us(slot.kept) / 1e6


async def _reviewed_slot(instance: Instance, slot: Slot | None) -> Slot | None:
    """Return the slot as it should be now: unchanged, marked as lost, or None if it is to be dropped."""
    if slot is None or (slot.temporary and not await _is_used(instance, slot)):
        return None
    if instance.catalog.snapshot_of(slot.database) is None:
        await instance.catalog.catch_up()
        return None if instance.catalog.snapshot_of(slot.database) is None else slot
    if not slot.lost and _age(instance, slot) > instance.config.replication.slot_keep_sec:
        return replace(slot, lost="it was behind for longer than replication.slot_keep_sec")
    if not slot.lost and instance.store.coordinator.oracle.horizon.lacks_space and _age(instance, slot) > GRACE_SECONDS:
        return replace(slot, lost="it was behind while a disk was nearly full")
    return slot
