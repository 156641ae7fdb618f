"""Applies the steps of a standby cluster, and carries out its promotion. `follower` calls it.

A *step* atomically advances the standby to a later timestamp of the primary, using the primary's backups. The standby's
*record* is the row that stores its progress. There are three kinds of step:

    first step     ingest the rows as files, still invisible  ->  one transaction with the catalog
    later steps    ingest many rows that no query reads yet as files  ->  one transaction:
                   other changed rows  ->  definitions  ->  table locks  ->  (access rules)  ->  the record
    comparison     wait for the purge  ->  the same transaction, with the differing rows  ->  wait for the purge

A *comparison* checks every row against the backup. It is used when the changes alone cannot be trusted. The *purge* is
the background deletion of dropped tables' rows. The code calls the ingestion of files before a step's commit *landing*.

Each transaction first locks one key (`_MUTEX_KEY`), so the transactions of an old and a new controller never overlap,
and rows need no locks. The record is locked last, because a promotion may be requested while a large step is being
written.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec.structs import replace

from shardforge.backup.archive import Archive, Backup, chain
from shardforge.backup.by_workers import FileIngest
from shardforge.backup.plan import PLANS_PREFIX, Plan
from shardforge.backup.recovery import BLOCKS_BYTES
from shardforge.backup.standby import access_rules
from shardforge.backup.standby.comparison import COMMIT_KEYS, differences
from shardforge.backup.standby.conflicts import lock_changed
from shardforge.backup.standby.definitions import (
    LANDED,
    SPANS,
    advance_transaction_ids,
    left_behind,
    plan_of,
    put_aside,
    record_ingested_tables,
    tables_in,
    take_oids,
    unreadable_tables,
    without_unfinished,
    write_definitions,
)
from shardforge.backup.standby.record import (
    Record,
    Stage,
    check_empty,
    end_record,
    locked_record,
    read_record,
    write_record,
)
from shardforge.backup.standby.steps import Step, is_still_wanted
from shardforge.backup.state import Changes, State, Versions
from shardforge.encoding.keys import meta_key, prefix_end
from shardforge.errors import DatabaseError, QueryError, TransactionError
from shardforge.scheduler.yielding import each, run_preemptible
from shardforge.shard.state.descriptor import KEY_SPACE_START, META_START
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.kinds import Change
from shardforge.sql.catalog.purge import PAUSE_SECONDS
from shardforge.sql.catalog.replication import slots
from shardforge.sql.catalog.sharing.publisher import outcome_of
from shardforge.sql.catalog.stored_rows import stored_rows
from shardforge.sql.catalog.tablelocks import LockOwner
from shardforge.sql.stored.copied_pairs import Keys
from shardforge.sql.stored.oid_map import OidMap
from shardforge.txn.coordinator import Isolation, Transaction
from shardforge.txn.internal import transact
from shardforge.txn.store import Store

if TYPE_CHECKING:
    from shardforge.sql.session.instance import Instance

_MUTEX_KEY: Final = meta_key("standby", "turn")
_ROWS: Final = [(KEY_SPACE_START, META_START)]
_SETTINGS: Final = (codec.SETTINGS_KEY, prefix_end(codec.SETTINGS_KEY))
_DEFINITIONS: Final = sorted([*SPANS, (slots.PREFIX, prefix_end(slots.PREFIX)), _SETTINGS])
"""The key spans of a step's metadata. Replication slots are stored inactive, only so that a promotion can list them."""
_POLL_SECONDS: Final = 0.1

log = logging.getLogger("shardforge.standby")

Parts = AsyncGenerator[Versions]


class Applier:
    """Applies the steps of a standby. Its methods raise DatabaseError, and can then be retried."""

    def __init__(self, instance: Instance, on_progress: Callable[[], None]) -> None:
        assert instance.workers is not None, "a member has workers"
        assert instance.announce_rows is not None, "a member knows the controller"
        assert isinstance(instance.store, Store), "a member has the history"
        self._instance = instance
        self._on_progress = on_progress
        self._history = instance.store.history
        self._catalog = instance.catalog
        self._coordinator = instance.store.coordinator
        self._ingest = FileIngest(self._coordinator, instance.workers, instance.announce_rows)

    async def apply(self, archive: Archive, usable: list[Backup], record: Record, step: Step) -> None:
        """Advance the standby from its record to the step's timestamp.

        `usable` are the destination's usable backups.
        """
        if record.stage is Stage.PURGING:
            await self._wait_for_purge()
        if step.doubt is not None:
            await self._compare(State(archive, chain(usable, step.backup), step.at), record, step)
        elif not record.applied:
            await self._apply_first(State(archive, chain(usable, step.backup), step.at), record, step)
        else:
            await self._apply_changes(archive, record, step)

    async def _apply_changes(self, archive: Archive, record: Record, step: Step) -> None:
        changes = Changes(archive, step.backup, record.applied, step.at)
        definitions = await _gathered(changes.versions(_DEFINITIONS))
        if codec.SETTINGS_KEY not in definitions and await access_rules.needs_initial_rules(self._coordinator):
            definitions |= await _settings_at(archive, step)
        transient_tables, rows = await _transient_tables(changes, definitions), changes.versions(_ROWS)
        if self._ingest.justifies_worker(step.backup.size):
            tables, read = await unreadable_tables(self._catalog, definitions)
            plan = plan_of(tables)
            keys = await run_preemptible(Keys, plan.tables, OidMap({}), read)
            # Else their rows fill less than a block, and need no files.
            if any(map(keys.key, await changes.sample(keys.spans))):
                record = await self._begin_ahead(record, step, tables, definitions)
                await self._ingest_rows(changes, plan, keys, record)
                rows = _not_ingested(rows, keys)
        await self._commit_step(record, step, rows, definitions, transient_tables)

    async def _apply_first(self, state: State, record: Record, step: Step) -> None:
        definitions = await _gathered(_as_versions(state, _DEFINITIONS))
        plan = await run_preemptible(plan_of, tables_in(definitions))
        keys = await run_preemptible(Keys, plan.tables, OidMap({}))
        if record.stage is Stage.EMPTY:
            record = await self._begin_first(record, step, definitions)
        await self._ingest_rows(state, plan, keys, record)
        rows = _as_versions(state, [(prefix, prefix_end(prefix)) for prefix in COMMIT_KEYS])
        await self._commit_step(record, step, rows, definitions, [])

    async def _compare(self, state: State, record: Record, step: Step) -> None:
        definitions = await _gathered(_as_versions(state, _DEFINITIONS))
        if record.stage in (Stage.LANDING, Stage.ABANDONED):
            record = await self._abandon_ingest(record)
        # The backup may still have a table that was dropped here, whose purge must finish first.
        await self._wait_for_purge()
        tables = await run_preemptible(lambda: list(tables_in(definitions)))
        await self._commit_step(record, step, differences(self._catalog, state, tables), definitions, [])

    async def _wait_for_purge(self) -> None:
        while any(await stored_rows(self._coordinator, codec.DROPPED_PREFIX)):
            await self._instance.clock.sleep(PAUSE_SECONDS)

    # ---- rows as files ---------------------------------------------------------------------------

    async def _begin_first(self, before: Record, step: Step, definitions: Versions) -> Record:
        async def begin(transaction: Transaction) -> Record:
            record = _require_unchanged(await locked_record(transaction), before).begin_landing(step.backup, step.at)
            await self._check_unused()
            await put_aside(transaction, definitions)
            await take_oids(transaction, definitions)
            write_record(transaction, record)
            return record

        return await transact(self._coordinator, begin)

    async def _check_unused(self) -> None:
        """Check that the cluster has no rows of its own, whose table numbers could collide with the primary's."""
        await self._catalog.catch_up()
        check_empty(self._catalog)
        if any(await stored_rows(self._coordinator, codec.DROPPED_PREFIX, PLANS_PREFIX)):
            raise QueryError("this cluster still has the rows of dropped tables, or of an unfinished restore", "55000")

    async def _begin_ahead(self, before: Record, step: Step, tables: list[Table], definitions: Versions) -> Record:
        async def begin(transaction: Transaction) -> Record:
            await transaction.claim(_MUTEX_KEY)
            record = _require_unchanged(await locked_record(transaction), before)
            if record.landing != step.at or record.stage is not Stage.LANDING:
                await record_ingested_tables(transaction, tables)
                await take_oids(transaction, definitions)
                record = record.begin_landing(step.backup, step.at)
                write_record(transaction, record)
            return record

        record = await transact(self._coordinator, begin)
        # An unresolved intent of the previous step would hide the newer version in an ingested file.
        await self._history.is_applied(await self._coordinator.oracle.next())
        return record

    async def _abandon_ingest(self, before: Record) -> Record:
        """Abandon the ingestion and wait until no more files can arrive, because a comparison would miss late ones."""

        async def end(transaction: Transaction) -> Record:
            await transaction.claim(_MUTEX_KEY)
            record = _require_unchanged(await locked_record(transaction), before).abandon_landing()
            write_record(transaction, record)
            return record

        record = await transact(self._coordinator, end)
        await self._history.is_applied(await self._coordinator.oracle.next())
        return record

    async def _ingest_rows(self, source: State | Changes, plan: Plan, keys: Keys, begun: Record) -> None:
        async def check() -> None:
            _require_unchanged(await read_record(self._coordinator), begun)

        async def note(transaction: Transaction) -> None:
            record = _require_unchanged(await locked_record(transaction), begun)
            write_record(transaction, replace(record, position=max(record.position, position), error=""))

        try:
            async with aclosing(source.blocks(keys.spans, begun.position, BLOCKS_BYTES)) as pages:
                async for page, last in pages:
                    await self._ingest.store(source.at, plan, keys, msgspec.msgpack.encode(page), check)
                    position = last
                    await transact(self._coordinator, note)
        finally:
            self._ingest.forget(source.at)

    # ---- transactions ----------------------------------------------------------------------------

    async def _commit_step(
        self, before: Record, step: Step, rows: Parts, definitions: Versions, passed: list[Table]
    ) -> None:
        is_whole = step.doubt is not None or not before.applied
        rules = access_rules.rules_in(definitions.get(codec.SETTINGS_KEY))
        has_rules = is_whole or codec.SETTINGS_KEY in definitions
        definitions = {key: row for key, row in definitions.items() if key != codec.SETTINGS_KEY}

        async def check(transaction: Transaction) -> None:
            still(await locked_record(transaction))

        def still(record: Record | None) -> Record:
            record = _require_unchanged(record, before)
            if not is_still_wanted(step, before, record, self._instance.clock.wall_us()):
                raise _record_changed_error()
            return record

        async def write(transaction: Transaction, owner: LockOwner) -> list[Change]:
            still(await read_record(self._coordinator))
            # With no row locks, nothing else records that these writes replace old versions.
            transaction.writes.rewrites = True
            async with aclosing(rows) as parts:
                async for part in parts:
                    transaction.put_all(list(part.items()), ())  # a standby has no other writers
                    await transaction.stream()
                    self._on_progress()  # a comparison may spend a long time reading only the standby's rows
            named = definitions | {LANDED: None} if before.landing > before.applied else definitions
            changes = await write_definitions(self._catalog, transaction, named, passed, is_whole=is_whole)
            await lock_changed(self._instance, owner, changes)
            await access_rules.copy_rules(self._instance, rules if has_rules else None, check)
            record = still(await locked_record(transaction)).advance(step.backup, step.at, step.time_us)
            if step.doubt is not None:
                record = record.verify(self._instance.cluster_id, step.doubt.value)
            write_record(transaction, record)
            return changes

        await self._publish(write)

    async def promote(self, before: Record, positions: Versions, error: str) -> None:
        """Promote the standby at its current state. `positions` are the rows of sequences that must skip ahead."""

        async def write(transaction: Transaction, owner: LockOwner) -> list[Change]:
            if await read_record(self._coordinator) != before:
                raise _record_changed_error()
            await self._catalog.catch_up()
            lacking = await left_behind(self._catalog)
            rows = await without_unfinished(self._catalog) | positions
            changes = await write_definitions(self._catalog, transaction, rows, [], is_whole=False)
            await lock_changed(self._instance, owner, changes)
            if await locked_record(transaction) != before:
                raise _record_changed_error()
            await end_record(transaction, replace(before, error=error, lacking=lacking))
            await advance_transaction_ids(transaction)
            return changes

        await self._publish(write)

    async def _publish(self, write: Callable[[Transaction, LockOwner], Awaitable[list[Change]]]) -> None:
        transaction = self._coordinator.begin(Isolation.READ_COMMITTED)
        owner, locks = LockOwner(), self._catalog.locks
        owner.transaction = transaction.id

        async def commit(changes: list[Change]) -> None:
            try:
                await self._catalog.publisher.commit(transaction, changes)
            finally:  # block readers until the outcome is known
                while transaction.undecided:
                    await self._instance.clock.sleep(_POLL_SECONDS)
                locks.release_all(owner)

        try:
            await transaction.claim(_MUTEX_KEY)
            if self._catalog.has_pending_ddl():  # a former controller's step may have made a table replicated
                await self._catalog.catch_up()
            changes = await write(transaction, owner)
        except Exception, asyncio.CancelledError:  # release the lock on `_MUTEX_KEY` even after a bug
            locks.release_all(owner)
            await transaction.rollback()
            raise
        await outcome_of(self._catalog.peers.tasks.spawn(commit(changes)))
        self._catalog.purge_wanted.set()


def _record_changed_error() -> TransactionError:
    return TransactionError("the standby's record has changed meanwhile", "40001")


def _require_unchanged(record: Record | None, before: Record) -> Record:
    """Raise 40001 if another controller has applied a step, or an operator has selected other backups."""
    if record is None or _basis(record) != _basis(before):
        raise _record_changed_error()
    return record


def _basis(record: Record) -> tuple[object, ...]:
    """Return the fields of the record that a step depends on."""
    return record.stage, record.applied, record.landing, record.witness, record.place, record.cluster, record.resync


async def _transient_tables(changes: Changes, definitions: Versions) -> list[Table]:
    """Return the tables of the drop markers that were written during a step, if the step removes any marker.

    A drop marker is the row that schedules a table's data for deletion. It may have been created and removed within the
    step, while a merged backup still contains the table's rows.
    """
    start = codec.DROPPED_PREFIX
    if not any(key.startswith(start) and row is None for key, row in definitions.items()):
        return []
    markers = [marker async for rows in changes.written((start, prefix_end(start))) for _, marker in rows]
    return await run_preemptible(lambda: [codec.decode_dropped(marker).table for marker in each(markers)])


async def _settings_at(archive: Archive, step: Step) -> Versions:
    """Read the primary's settings row, for a standby that an earlier release set up."""
    try:
        state = await State.find(archive, step.at)
        return {codec.SETTINGS_KEY: None} | await _gathered(_as_versions(state, [_SETTINGS]))
    except DatabaseError as error:  # the step itself needs no earlier backup, and the next step retries
        log.warning("the primary's login and audit rules cannot be read: %s", error)
        return {}


async def _not_ingested(rows: Parts, landed: Keys) -> Parts:
    """Yield the changes that were not ingested as files. Files contain no deletions."""
    async with aclosing(rows) as parts:
        async for part in parts:
            yield {key: row for key, row in part.items() if row is None or landed.key(key) is None}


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
