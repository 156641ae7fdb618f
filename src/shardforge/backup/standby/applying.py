"""The work of a standby's step, and of its promotion.

    first step     the rows land as files, which nobody can name  ->  one transaction with the catalog
    later steps    one transaction: changed rows  ->  definitions  ->  table locks  ->  the record

Each transaction first claims the *turn*, so those of two controllers never overlap, and rows need no locks.
The record is locked last, because a promotion may be asked for while a large step is written.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec.structs import replace

from shardforge.backup.archive import Archive, Backup, chain
from shardforge.backup.by_workers import FileLanding
from shardforge.backup.plan import PLANS_PREFIX, Plan
from shardforge.backup.recovery import BLOCKS_BYTES
from shardforge.backup.standby.conflicts import lock_changed
from shardforge.backup.standby.definitions import SPANS, put_aside, tables_in, without_unfinished, write_definitions
from shardforge.backup.standby.record import Record, check_empty, end_record, locked_record, read_record, write_record
from shardforge.backup.standby.steps import Step, limit_of
from shardforge.backup.state import State, Versions, changes_since, values_since
from shardforge.encoding.keys import BUCKETS, commit_key_prefix, meta_key, prefix_end
from shardforge.errors import QueryError, TransactionError
from shardforge.scheduler.cleanup import undone_by
from shardforge.scheduler.yielding import each, run_preemptible
from shardforge.shard.state.descriptor import KEY_SPACE_START, META_START
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.descriptors import Sequence, Table
from shardforge.sql.catalog.sharing.publisher import outcome_of
from shardforge.sql.catalog.snapshot import Change
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.catalog.stored_rows import stored_rows
from shardforge.sql.catalog.tablelocks import LockOwner
from shardforge.sql.stored.copied_pairs import Keys
from shardforge.sql.stored.numbers import Numbers
from shardforge.txn.coordinator import Coordinator, Isolation, Transaction
from shardforge.txn.internal import transact

if TYPE_CHECKING:
    from shardforge.sql.session.instance import Instance

_TURN: Final = meta_key("standby", "turn")
_ROWS: Final = [(KEY_SPACE_START, META_START)]
_COMMIT_KEYS: Final = tuple(map(commit_key_prefix, range(BUCKETS)))
_UNDECIDED_SECONDS: Final = 0.1
_MIXED: Final = b"mixed"
"""The position of a landing that has changed its moment. The rows that are there have to be compared."""

Parts = AsyncGenerator[Versions, None]


class Applier:
    """Writes the steps of a standby. Its methods raise DatabaseError, and may then be called again."""

    def __init__(self, instance: Instance) -> None:
        assert instance.workers is not None, "a member has workers"
        assert instance.announce_rows is not None, "a member knows the controller"
        self._instance = instance
        self._catalog = instance.catalog
        self._coordinator = instance.store.coordinator
        self._landing = FileLanding(self._coordinator, instance.workers, instance.announce_rows)

    async def apply(self, archive: Archive, usable: list[Backup], record: Record, step: Step) -> None:
        """Take the standby from its record to the step's moment. `usable` are the backups at the place."""
        if not step.is_whole:
            definitions = await _gathered(changes_since(archive, step.backup, record.applied, step.at, SPANS))
            rows = changes_since(archive, step.backup, record.applied, step.at, _ROWS)
            await self._commit_step(record, step, rows, definitions, await _passed(archive, record, step, definitions))
            return
        state = State(archive, chain(usable, step.backup), step.at)
        definitions = await _gathered(_as_versions(state, SPANS))
        plan = await run_preemptible(_unchanged, definitions)
        keys = await run_preemptible(Keys, plan.tables, Numbers({}))
        if not record.applied:
            record = await self._begin_landing(step, definitions)
        if record.applied or record.position == _MIXED:
            rows = _differences(self._coordinator, state, keys)
        else:
            await self._land(state, plan, keys, record)
            rows = _as_versions(state, [(prefix, prefix_end(prefix)) for prefix in _COMMIT_KEYS])
        await self._commit_step(record, step, rows, definitions, [])

    # ---- the first backup ------------------------------------------------------------------------

    async def _begin_landing(self, step: Step, definitions: Versions) -> Record:
        async def begin(transaction: Transaction) -> Record:
            record = await locked_record(transaction)
            if record is None or record.applied:
                raise _overtaken()
            if record.landing == step.at:
                return record
            if not record.landing:
                await self._check_unused()
                await put_aside(transaction, definitions)
            position = _MIXED if record.landing else b""
            record = replace(record, cluster=step.backup.cluster, landing=step.at, position=position)
            write_record(transaction, record)
            return record

        return await transact(self._coordinator, begin)

    async def _check_unused(self) -> None:
        """Rows of this cluster's own past could have the numbers of the first cluster's tables."""
        await self._catalog.catch_up()
        check_empty(self._catalog)
        if any(await stored_rows(self._coordinator, codec.DROPPED_PREFIX, PLANS_PREFIX)):
            raise QueryError("this cluster still has the rows of dropped tables, or of an unfinished restore", "55000")

    async def _land(self, state: State, plan: Plan, keys: Keys, begun: Record) -> None:
        def still(record: Record | None) -> Record:
            if record is None or record.applied or record.landing != begun.landing or record.position == _MIXED:
                raise _overtaken()
            return record

        async def check() -> None:
            still(await read_record(self._coordinator))

        async def note(transaction: Transaction) -> None:
            record = still(await locked_record(transaction))
            write_record(transaction, replace(record, position=max(record.position, position), error=""))

        try:
            async with aclosing(state.blocks(keys.spans, begun.position, BLOCKS_BYTES)) as pages:
                async for page, last in pages:
                    await self._landing.store(state.at, plan, keys, msgspec.msgpack.encode(page), check)
                    position = last
                    await transact(self._coordinator, note)
        finally:
            self._landing.forget(state.at)

    # ---- transactions ----------------------------------------------------------------------------

    async def _commit_step(
        self, before: Record, step: Step, rows: Parts, definitions: Versions, passed: list[Table]
    ) -> None:
        def still(record: Record | None) -> Record:
            if record is None or (record.applied, record.landing) != (before.applied, before.landing):
                raise _overtaken()
            if limit_of(record, 0) != limit_of(before, 0):  # a promotion or a new delay may want an earlier moment
                limit_us = limit_of(record, self._instance.clock.wall_us())
                if limit_us is not None and limit_us < step.time_us:
                    raise _overtaken()
            return record

        async def write(transaction: Transaction, owner: LockOwner) -> list[Change]:
            still(await read_record(self._coordinator))
            async with aclosing(rows) as parts:
                async for part in parts:
                    transaction.put_all(list(part.items()))
                    await transaction.stream()
            changes = await write_definitions(self._catalog, transaction, definitions, passed, is_whole=step.is_whole)
            await lock_changed(self._instance, owner, changes)
            record = still(await locked_record(transaction))
            cluster = record.cluster or step.backup.cluster
            moved = replace(record, applied=step.at, applied_us=step.time_us, cluster=cluster, position=b"", error="")
            write_record(transaction, moved)
            return changes

        await self._publish(write)

    async def promote(self, before: Record, positions: Versions, error: str) -> None:
        """End the standby where it is. `positions` are the sequences' rows in the newest backup, if that is later."""

        async def write(transaction: Transaction, owner: LockOwner) -> list[Change]:
            if await read_record(self._coordinator) != before:
                raise _overtaken()
            await self._catalog.catch_up()
            rows = await without_unfinished(self._catalog) | await _further(self._catalog, positions)
            changes = await write_definitions(self._catalog, transaction, rows, [], is_whole=False)
            await lock_changed(self._instance, owner, changes)
            if await locked_record(transaction) != before:
                raise _overtaken()
            await end_record(transaction, replace(before, error=error))
            return changes

        await self._publish(write)

    async def _publish(self, write: Callable[[Transaction, LockOwner], Awaitable[list[Change]]]) -> None:
        transaction = self._coordinator.begin(Isolation.READ_COMMITTED)
        owner, locks = LockOwner(), self._catalog.locks
        owner.transaction = transaction.id

        async def in_turn() -> list[Change]:
            await transaction.claim(_TURN)
            return await write(transaction, owner)

        async def commit(changes: list[Change]) -> None:
            try:
                await self._catalog.publisher.commit(transaction, changes)
            finally:  # readers stay out until the outcome is known
                while transaction.undecided:
                    await self._instance.clock.sleep(_UNDECIDED_SECONDS)
                locks.release_all(owner)

        async def undo() -> None:
            locks.release_all(owner)
            await transaction.rollback()

        changes = await undone_by(in_turn(), undo)
        await outcome_of(self._catalog.peers.tasks.spawn(commit(changes)))
        self._catalog.purge_wanted.set()


def _overtaken() -> TransactionError:
    return TransactionError("the standby's record has changed meanwhile", "40001")


def _unchanged(definitions: Versions) -> Plan:
    """The plan of a restore in which every table keeps its numbers."""
    return Plan((), tuple((table, table) for table in tables_in(definitions)), {})


async def _passed(archive: Archive, record: Record, step: Step, definitions: Versions) -> list[Table]:
    """The tables of markers that have come and gone within a step. A merged backup may have their rows."""
    start = codec.DROPPED_PREFIX
    if not any(key.startswith(start) and row is None for key, row in definitions.items()):
        return []
    markers = await values_since(archive, step.backup, record.applied, step.at, (start, prefix_end(start)))
    return await run_preemptible(lambda: [codec.decode_dropped(marker).table for marker in each(markers)])


async def _gathered(parts: Parts) -> Versions:
    found: Versions = {}
    async with aclosing(parts):
        async for part in parts:
            found |= part
    return found


async def _as_versions(state: State, spans: list[tuple[bytes, bytes]]) -> Parts:
    async with aclosing(state.rows(spans)) as parts:
        async for rows in parts:
            yield dict(rows)


async def sequence_positions(state: State) -> Versions:
    """The rows of all sequences at a moment."""
    return await _gathered(_as_versions(state, [(codec.SEQUENCE_PREFIX, prefix_end(codec.SEQUENCE_PREFIX))]))


async def _further(catalog: CatalogStore, positions: Versions) -> Versions:
    """Those of some positions that are beyond this cluster's. The first cluster may have handed out their values."""
    [rows] = await stored_rows(catalog.coordinator, codec.SEQUENCE_PREFIX)
    own, further = dict(rows), Versions()
    for database in catalog.databases():
        for sequence in catalog.current(database.name).relations():
            if isinstance(sequence, Sequence):
                key = codec.sequence_key(sequence.storage_id)
                if (later := positions.get(key)) is not None and _is_beyond(sequence, later, own.get(key)):
                    further[key] = later
    return further


def _is_beyond(sequence: Sequence, row: bytes, own: bytes | None) -> bool:
    new = codec.decode_position(row)
    old = codec.Position(sequence.start, called=False) if own is None else codec.decode_position(own)
    is_valid = sequence.minimum <= new.last <= sequence.maximum
    return is_valid and (new.last * sequence.increment, new.called) > (old.last * sequence.increment, old.called)


async def _differences(coordinator: Coordinator, state: State, keys: Keys) -> Parts:
    """The writes that make this cluster's rows those of a state. Rows of other tables are left to the purge."""

    def wanted(rows: list[tuple[bytes, bytes]]) -> dict[bytes, bytes]:
        return {key: row for key, row in each(rows) if keys.key(key) is not None or key.startswith(_COMMIT_KEYS)}

    async def stretches() -> AsyncGenerator[tuple[list[tuple[bytes, bytes]], bytes], None]:
        async with aclosing(state.rows(_ROWS)) as parts:
            async for rows in parts:
                if rows:
                    yield rows, rows[-1][0] + b"\x00"
        yield [], META_START

    start = KEY_SPACE_START
    async with aclosing(stretches()) as theirs:
        async for rows, end in theirs:
            new = await run_preemptible(wanted, rows)
            reader = coordinator.begin(Isolation.READ_COMMITTED, read_only=True)
            try:
                async with aclosing(reader.scan(start, end)) as chunks:
                    async for chunk in chunks:
                        own = await run_preemptible(wanted, list(chunk))
                        yield {key: row for key, old in own.items() if (row := new.pop(key, None)) != old}
            finally:
                await reader.rollback()
            yield dict(new)
            start = end
