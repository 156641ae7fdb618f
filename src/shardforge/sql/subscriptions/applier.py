"""Applies a subscription's change stream. Source transactions are batched into one local commit, and never split.

A local transaction first locks the row with the subscription's position. It gathers the changes of each table in a
`Target`, flushes them as SQL statements, and commits them together with the new position. That position is then
reported to the source.

When a batch fails, the error does not identify the change that caused it. The worker therefore requests the same
transactions again and applies them in *careful* mode: one change at a time, with a commit after each transaction.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Mapping
from typing import Final

from shardforge import limits
from shardforge.errors import DatabaseError, NetworkError, serialization_failure
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.replication import positions
from shardforge.sql.catalog.replication.descriptors import Subscription
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.replication import pgoutput
from shardforge.sql.session.process import UNIX_EPOCH_TO_2000_US
from shardforge.sql.session.session import Session
from shardforge.sql.session.transaction.table_locks import lock_relation
from shardforge.sql.subscriptions.moves import tables_without_deletes
from shardforge.sql.subscriptions.source import Name, Source, local_table
from shardforge.sql.subscriptions.targets import Target, truncate

GATHERED_CHANGES: Final = limits.declare(__name__, "GATHERED_CHANGES", 5000, small=3)
BATCH_BYTES: Final = 4 << 20
"""A batch is flushed at this size or at `GATHERED_CHANGES` changes. A commit follows when the transaction ends."""
OPEN_SECONDS: Final = 0.25
"""A batch is also committed once its first transaction has been open for this time."""
PAUSE_SECONDS: Final = 0.02
"""The delay after a commit caused by an empty stream, so that the next commit covers more transactions."""
STATUS_SECONDS: Final = 1.0
SILENCE_SECONDS: Final = 60.0
_UNSENT_TOAST_WARNING: Final = (
    'subscription "%s" stored NULL for TOASTed values that the source did not send, in %d new rows of %s.'
    " Use REPLICA IDENTITY FULL to make the source send them"
)

log = logging.getLogger("shardforge.replication")


class Applier:
    """Applies the stream of one connection, starting at the stored position."""

    def __init__(
        self,
        session: Session,
        subscription: Subscription,
        source: Source,
        copied: Mapping[int, int | None],
        careful_until: int,
    ) -> None:
        """`copied` maps each table to the source position at which it was copied.

        Transactions up to the position `careful_until` are applied in careful mode.
        """
        self.transaction = 0
        """The commit position of the most recently started source transaction."""
        self.failed_at = ""
        """The table and key of the change that failed when applied individually."""
        self._session, self._subscription, self._source, self._copied = session, subscription, source, copied
        self._careful_until = careful_until
        self._clock = session.instance.clock
        self._state = session.instance.receiving[subscription.id]
        self._key = positions.applied_key(subscription.id)
        self._stored = positions.Applied()
        self._relations: dict[int, pgoutput.Relation] = {}
        self._targets: dict[int, Target] = {}
        self._locked: set[int] = set()
        """The source relations whose local tables are locked by the open transaction. Only their targets are valid."""
        self._without_deletes: set[Name] = set()
        self._in_source_txn = False
        """Whether a transaction of the source has begun and not ended."""
        self._last_end = 0, 0
        """The end position and commit time of the last completed source transaction."""
        self._opened_ns = self._changes = self._bytes = 0
        self._flushed = False
        self._missed: Counter[int] = Counter()
        """The number of changes in the open transaction that matched no row, by kind."""

    async def run(self) -> None:
        """Apply changes until an error occurs. Raises: 08006 if the source ends the stream or stops responding."""
        session, upstream = self._session, self._source.upstream
        self._stored = await self._lock_position()  # this waits for a previous worker's commit in flight
        await session.commit(midway=True)
        self._state.applied = self._state.received = self._stored.position
        self._without_deletes = await tables_without_deletes(self._source, self._subscription)
        await self._source.start(self._stored.position)
        while True:
            commit_due = bool(self._opened_ns) and not self._in_source_txn
            messages = await upstream.receive(0 if commit_due else SILENCE_SECONDS)
            if messages is None or not (messages or commit_due):
                raise NetworkError("the publisher has ended the stream, or does not answer", "08006")
            for message in messages:
                if message[0] == pgoutput.KEEPALIVE:
                    await self._keepalive(message)
                elif not self._try_batch(message):
                    await self._take(message)
            if messages:
                self._note_received(messages[-1])
            else:
                await self._commit()
                await self._clock.sleep(PAUSE_SECONDS)

    def report(self, *, answer: bool = False) -> None:
        """Report the durably applied position to the source, which disconnects a consumer that stays silent."""
        state = self._state
        self._source.upstream.send(pgoutput.status(state.received, state.applied, self._now_us(), answer=answer))

    def _now_us(self) -> int:
        return self._clock.wall_us() - UNIX_EPOCH_TO_2000_US

    def _note_received(self, message: bytes) -> None:
        state, is_keepalive = self._state, message[0] == pgoutput.KEEPALIVE
        position, state.sent_us = (pgoutput.read_keepalive if is_keepalive else pgoutput.read_data_header)(message)
        state.received, state.received_us = max(state.received, position), self._now_us()
        state.at_rest = is_keepalive and not self._opened_ns

    async def _keepalive(self, message: bytes) -> None:
        """Handle a keepalive. If no local transaction is open, everything up to its position counts as applied."""
        position, sent_us = pgoutput.read_keepalive(message)
        if self._opened_ns:
            return
        self._state.applied_us = sent_us
        if position > self._state.applied:
            self._state.applied = self._state.received = position
            self.report()
        if self._stored.error is not None and self._stored.error.startswith(positions.NO_SOURCE):
            await self._begin()
            await self._commit()

    # ---- messages --------------------------------------------------------------------------------

    def _try_batch(self, message: bytes) -> bool:
        """Add a row change to the batch if that needs no waiting. Returns False if `_take` must handle the message."""
        if message[pgoutput.DATA_HEADER] not in pgoutput.ROW_CHANGE_KINDS or self.transaction <= self._careful_until:
            return False
        if self._changes >= GATHERED_CHANGES or self._bytes >= BATCH_BYTES:
            return False
        yield_point()
        change = pgoutput.read_change(message)
        if change.relation not in self._locked:
            return False
        target = self._target(change.relation)
        self._changes += 1
        self._bytes += len(message)
        return target is None or (not target.fires and target.gather(change))

    async def _take(self, message: bytes) -> None:
        """Handle a message that could not be batched."""
        kind = message[pgoutput.DATA_HEADER]
        if kind == pgoutput.BEGIN:
            await self._pause_before(pgoutput.read_begin(message))
            self.transaction, self._in_source_txn = pgoutput.read_begin(message), True
            if not self._opened_ns:
                await self._begin()
        elif kind == pgoutput.COMMIT:
            self._last_end, self._in_source_txn = pgoutput.read_commit(message), False
            is_overdue = self._clock.monotonic_ns() - self._opened_ns > OPEN_SECONDS * 1e9
            if is_overdue or self._flushed or self.transaction <= self._careful_until:
                self._note_received(message)
                await self._commit()
        elif kind in pgoutput.ROW_CHANGE_KINDS:
            change = pgoutput.read_change(message)
            if change.relation not in self._locked:
                await self._lock(change.relation)
                if self._try_batch(message):
                    return
            await self._flush()
            if not self._try_batch(message):
                await self._apply_individually(change)
        elif kind == pgoutput.RELATION:
            relation = pgoutput.read_relation(message)
            if self._relations.get(relation.oid) != relation:
                await self._flush()
                self._relations[relation.oid] = relation
                self._targets.pop(relation.oid, None)
                self._locked.discard(relation.oid)
        elif kind == pgoutput.TRUNCATE:
            await self._truncate(*pgoutput.read_truncate(message))

    async def _lock(self, oid: int) -> None:
        """Lock a relation's local table, and then discard its cached target if DDL has changed it (rule R12)."""
        session, relation, target = self._session, self._relations[oid], self._targets.get(oid)
        table = None
        if session.catalog.schema_by_name(relation.schema):  # a skipped transaction needs no table
            table = await lock_relation(session, relation.schema, relation.name, TableLockMode.ROW_EXCLUSIVE)
        if target is not None and not (table is target.table and target.is_current(session.catalog)):
            del self._targets[oid]
        self._locked.add(oid)

    def _target(self, oid: int) -> Target | None:
        """Return the target for a change, or None if the initial copy includes the change or it is to be skipped."""
        if self.transaction == self._subscription.skip:
            return None
        target = self._targets.get(oid)
        if target is None:
            relation = self._relations[oid]
            table = local_table(self._session.catalog, relation.schema, relation.name)
            if not self._needs_transaction(table):  # an older change may have columns that the table lacks
                return None
            skips = (relation.schema, relation.name) in self._without_deletes
            target = self._targets[oid] = Target(self._session, relation, table, skips_conflicts=skips)
        return target

    def _needs_transaction(self, table: Table) -> bool:
        """Whether the current source transaction must be applied to a table.

        That is so if the table is subscribed, and its initial copy does not already include the transaction.
        """
        return table.id in self._copied and self.transaction >= (self._copied[table.id] or 0)

    async def _apply_individually(self, change: pgoutput.RowChange) -> None:
        target = self._target(change.relation)
        if target is not None:
            try:
                await target.alone(change)
            except DatabaseError:
                self.failed_at = (
                    f'table "{target.relation.schema}.{target.relation.name}", key {target.key_text(change)}'
                )
                raise

    async def _truncate(self, oids: list[int], restart: bool) -> None:
        await self._flush()
        for oid in oids:
            await self._lock(oid)
        if targets := [target for target in map(self._target, oids) if target is not None]:
            await truncate(self._session, targets, restart=restart)

    # ---- transactions ----------------------------------------------------------------------------

    async def _pause_before(self, commit: int) -> None:
        """Wait while a client's pause holds back this transaction, after committing the earlier ones."""
        attempts = self._session.instance.attempts[self._subscription.id]
        while commit >= attempts.pause_at and self._clock.monotonic_ns() < attempts.pause_ends_ns:
            if self._opened_ns:
                await self._commit()
            attempts.paused_before = commit
            await self._clock.sleep(PAUSE_SECONDS)

    async def _lock_position(self) -> positions.Applied:
        self._session.begin_statement("")
        self._session.begin_block()
        _, stored = await self._session.transaction().claim(self._key)
        return positions.decode_applied(stored)

    async def _begin(self) -> None:
        if (await self._lock_position()).position != self._stored.position:
            raise serialization_failure("Another worker has applied changes of the subscription.")
        self._opened_ns = self._clock.monotonic_ns()
        self._locked.clear()

    async def _flush(self) -> None:
        self._flushed |= self._changes >= GATHERED_CHANGES or self._bytes >= BATCH_BYTES
        self._changes = self._bytes = 0
        for target in self._targets.values():
            await target.flush()
            if missed := target.missed.total():
                name = self._subscription.name
                log.warning('subscription "%s" could not find %d rows to change in %s', name, missed, target.table.name)
                self._missed += target.missed
                target.missed.clear()
            if target.unsent:
                name, unsent, target.unsent = self._subscription.name, target.unsent, 0
                log.warning(_UNSENT_TOAST_WARNING, name, unsent, target.table.name)

    async def _commit(self) -> None:
        await self._flush()
        state, stored = self._state, self._stored
        applied = positions.Applied(
            max(self._last_end[0], stored.position),
            updates_missing=stored.updates_missing + self._missed.pop(pgoutput.UPDATE, 0),
            deletes_missing=stored.deletes_missing + self._missed.pop(pgoutput.DELETE, 0),
        )
        self._session.transaction().put(self._key, positions.encode(applied))
        await self._session.commit(midway=True)
        self._session.state = "idle"
        self._stored, self._opened_ns, self._flushed = applied, 0, False
        state.applied, state.applied_us = max(state.applied, applied.position), self._last_end[1] or state.applied_us
        self.report()
