"""Decodes the commits of a database into pgoutput messages, as whole transactions in timestamp order.

There is no WAL to read. Instead, a single change feed covers the published tables, their journal and the catalog. The
feed delivers *hints*, each the timestamp and key of a committed row. The *journal* records what row versions cannot
show, such as the intermediate changes (*steps*) of a row within a transaction. An *era* is the catalog between two DDL
commits, so old rows are decoded with the definitions that they had then.

For each commit, the decoder applies its catalog changes to get the next era, reads the old and new version of each
hinted row, and merges these with the journal's steps in an order that a subscriber can apply (`order`).

A *storage* is the key space that holds a table's rows, like a relfilenode. When the set of published storages changes,
the feed switches to the new set. Storages that a transaction creates are not in the feed yet, so their changes are sent
after the others (`replacements`).

Positions (LSNs) are derived from timestamps. A commit's position is its timestamp minus one, and its end position is
the timestamp. Commits that share a timestamp are sent as one transaction.

Invariant: the changes of a transaction, and their order, depend only on stored data.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Container, Iterable, Mapping, Sequence
from contextlib import aclosing
from functools import partial
from itertools import groupby
from operator import attrgetter, itemgetter
from typing import Final

from msgspec.structs import replace

from shardforge.ids import INFINITY, Timestamp
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import each, yield_now
from shardforge.shard.leader.watches import Hint
from shardforge.sql.catalog import codec, kinds
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.keyspace import storage_number
from shardforge.sql.catalog.kinds import KIND_OF
from shardforge.sql.catalog.replication import journal
from shardforge.sql.catalog.replication.row_positions import Positions
from shardforge.sql.catalog.replication.slots import Slot
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.execute import ExecContext
from shardforge.sql.replication import pgoutput
from shardforge.sql.replication.eras import CATALOG, Era, Spans
from shardforge.sql.replication.options import Options
from shardforge.sql.replication.order import Order, Replay, Versions
from shardforge.sql.replication.replacements import Origin, Replacement, Replacements
from shardforge.sql.replication.tables import Format, SentTable
from shardforge.sql.session.info.catalog_functions import CatalogFunctions
from shardforge.sql.session.process import UNIX_EPOCH_TO_2000_US
from shardforge.sql.session.settings.values import Settings
from shardforge.sql.session.state import SessionState
from shardforge.sql.types.encodings import encode
from shardforge.txn.feeds.feed import BATCH, Change, Feed, behind, read_changes, rows_at

_OF_TEXT: Final = ("client_encoding", "datestyle", "intervalstyle", "timezone", "extra_float_digits", "bytea_output")

Batches = AsyncGenerator[list[bytes]]
type Portions[T] = AsyncIterator[list[T]]
Noted = tuple[SentTable, journal.Step] | journal.Message
"""A journal entry that must be sent to the consumer."""


def _is_catalog_key(key: bytes) -> bool:
    return key.startswith(codec.CATALOG_PREFIX)


class Decoder:
    """Decodes the changes of one slot. Create it with `open`, use it on a preemptible stack, and close it."""

    _era: Era
    _feed: Feed

    def __init__(self, session: SessionState, options: Options, slot: Slot, requested_start: Timestamp) -> None:
        self._session, self._publications, self._slot = session, options.publications, slot
        self.position = slot.kept
        """All commits up to this position are decoded."""
        self._asked = requested_start
        self.positions = Positions(slot, requested_start)
        self._start = max(requested_start, slot.confirmed)
        """The consumer already has the transactions up to this position.

        They are decoded anyway, without being sent, because the LSN of each later row depends on how many rows precede
        it.
        """
        self._is_start_checked = requested_start <= slot.confirmed
        """Whether `_start` has been checked by `_check_start`, or needs no check.

        Some consumers resume at a row's position plus its size. That sum can exceed the position of the row's commit,
        so starting there would skip changes.
        """
        self._is_piece = partial(journal.is_piece, slot.database)
        self._coordinator, self._clock = session.coordinator, session.instance.clock
        self._include_messages = options.messages
        self._standalone_message: journal.Message | None = None
        """The non-transactional emitted message at the current timestamp, if any."""
        setting_values = {name: session.settings.show(name) for name in _OF_TEXT}
        self._form_of = partial(_form_of, setting_values, options.binary, session.context())
        self._encoding = session.settings.client_encoding
        self._described: dict[int, bytes] = {}
        self._former_names: Mapping[int, journal.Renamed] = {}
        """The previous names, which subscribers use, of the tables that this transaction changed and renamed."""
        self._messages: list[bytes] = []
        self._timestamp = slot.kept
        self._now_us = 0
        self.is_inside = False
        """Whether BEGIN has been produced for a transaction, but not yet COMMIT."""

    @classmethod
    async def open(cls, session: SessionState, options: Options, slot: Slot, asked: Timestamp) -> Decoder:
        """Open a decoder for a slot's changes after `asked`. Raises: 72000 if they have been garbage collected."""
        decoder = cls(session, options, slot, asked)
        await decoder._open_feed()
        return decoder

    async def _open_feed(self) -> None:
        session, since = self._session, self.position
        await session.coordinator.past(since, await session.coordinator.oracle.next())
        await session.instance.catalog.catch_up()
        catalog = await session.instance.catalog.past.at(session.catalog, since)
        self._era = Era(catalog, self._publications, self._form_of)
        self._feed = await Feed.open(session.coordinator, self._era.spans, session.instance.spill, since)

    @property
    def sent(self) -> Timestamp:
        """The position up to which the consumer has everything, once it has received all batches so far.

        It stays one behind the decoded position, because PeerDB resumes at a keepalive's position plus one.
        """
        if not self._is_start_checked:
            return self._slot.confirmed
        return max(Timestamp(self.position - 1), self.positions.last_commit, self._start)

    def close(self) -> None:
        """Close the feed, so that it stops retaining old versions."""
        self._feed.close()

    async def wait(self, seconds: float) -> None:
        """Wait until there may be a new commit, for at most `seconds`."""
        await self._feed.wait(seconds)

    async def messages(self, last: Timestamp = INFINITY) -> Batches:
        """Yield batches of messages for everything that was committed before this call, up to `last`."""
        while True:
            is_checked = self._is_start_checked
            async with aclosing(self._decode_until(last if is_checked else self._start)) as batches:
                async for batch in batches:
                    yield batch
            if is_checked:
                return
            await self._check_start()

    async def _check_start(self) -> None:
        """Rewind if the consumer's start position turns out to be a large row's position plus its size.

        Call this once everything up to `_start` is decoded.
        """
        slot, positions = self._slot, self.positions
        start = max(slot.confirmed, Timestamp(positions.resolve_confirmation(self._start)))
        if start < self._start != positions.last_commit:
            kept, numbering = positions.restart(slot.confirmed, self.position)
            if kept > slot.kept:  # the slot may no longer retain the versions at its old position
                slot = replace(slot, kept=kept, numbering=numbering)
            self._start, self.position, self.positions = start, slot.kept, Positions(slot, self._asked)
            former = self._feed
            await self._open_feed()
            former.close()
        self._is_start_checked = True

    async def _decode_until(self, last: Timestamp) -> Batches:
        feed, until = self._feed, min(await self._coordinator.oracle.next(), max(last, self.position))
        await feed.fill(until)
        while due := await feed.due(until):
            old = self._era
            if small := _small_transactions(due):
                await self._decode_small(small)
            else:
                async for batch in self._decode_one(due[0][0]):
                    yield batch
            yield self._take_messages()
            feed.advance(self.position)
            if (new := self._era).spans is not old.spans:
                added = [table for table in new.changed_tables() if storage_number(table) not in old.storages]
                await feed.switch_to(new.spans, Spans(added).whole())
                await feed.fill(until)
            await yield_now()
        feed.advance(until)
        self.position = feed.position

    async def _decode_small(self, hints: Sequence[Hint]) -> None:
        """Decode several transactions together. `hints` must contain all their hints, and no catalog changes."""
        era = self._era
        read = await read_changes(self._coordinator.client, [hint for hint in hints if era.spans.table_of(hint[1])])
        changes = {timestamp: list(chunk) for timestamp, chunk in groupby(read, key=attrgetter("timestamp"))}
        for timestamp, txn_hints in groupby(hints, key=itemgetter(0)):
            self._timestamp = timestamp
            found = [(era.sent(era.spans.table_of(one.key) or 0), one) for one in changes.get(timestamp, ())]
            entries = journal.EntryReader().read(key for _, key in txn_hints if self._is_piece(key))
            journaled = self._wanted(entries, era.storages, era.sent)
            async for _ in self._rows(partial(_single_chunk, found), partial(_single_chunk, journaled)):
                pass  # everything is sent in one batch
            self._commit()

    async def _decode_one(self, timestamp: Timestamp) -> Batches:
        """Decode one transaction, which may be of any size and may have changed the catalog."""
        self._timestamp, old = timestamp, self._era
        catalog_changes = self._read((timestamp, CATALOG[0]), (timestamp, CATALOG[1]), _is_catalog_key)
        redefined = [_redefinition(one) async for chunk in catalog_changes for one in chunk]
        new = self._era = old.after(redefined)
        replacements = Replacements(timestamp, old, new)
        if redefined:
            async for hints in self._feed.hints((timestamp, b""), behind(timestamp)):
                for hint in each(hints):
                    if self._is_piece(hint[1]):
                        replacements.read(hint)
        replaced, self._former_names = deque(replacements.in_order()), replacements.names
        followed = old.storages.copy()
        for oid in replacements.unpublished & set(old.tables) if replacements.unpublished else ():
            del followed[storage_number(old.tables[oid])]
        last_eras = {oid: one.era for one in replaced for oid in one.entry.tables if _same_storage(old, one.era, oid)}
        tables = new.changed_tables() if redefined else []
        before = {table.id: old.catalog.table_by_id(table.id) for table in tables}
        unjournaled = [table for table in tables if not replacements.has(table.id)]
        refilled = [new.sent(table.id) for table in unjournaled if _is_refilled(before[table.id], table)]
        excluded: set[int] = {one.table.id for one in refilled if not _is_only_emptied(before[one.table.id], one.table)}
        # Without a journal entry, rows of a previous storage may be encoded in a layout that neither era's catalog has.
        excluded |= replacements.unpublished
        journaled = followed.copy()
        for oid in new.changed if redefined else ():
            if oid in old.tables and oid not in last_eras and (oid in excluded or not new.catalog.table_by_id(oid)):
                journaled.discard(storage_number(old.tables[oid]))

        def table_of(key: bytes) -> int | None:
            oid = old.spans.table_of(key)
            return None if oid in excluded else oid

        def sent(oid: int) -> SentTable:
            era = new if _same_storage(old, new, oid) else last_eras.get(oid, old)
            return era.sent(oid) if oid in era.tables else old.sent(oid, era.catalog.table_by_id(oid))

        async def changes() -> Portions[tuple[SentTable, Change]]:
            async for chunk in self._read((timestamp, b""), behind(timestamp), table_of):
                yield [(sent(table_of(change.key) or 0), change) for change in chunk]

        async for _ in self._rows(changes, partial(self._entries, journaled, sent)):
            yield self._take_messages()
        while replaced:
            async for _ in self._send_replaced(followed, replaced.popleft()):
                yield self._take_messages()
        async for batch in self._send_emptying(old, refilled):
            yield batch
        origins = {
            oid: replacements.origin(oid) for oid in (*[table.id for table in tables], *replacements.unpublished)
        }
        origins |= {one.table.id: Origin(True, (timestamp, b"")) for one in refilled}
        async for _ in self._send_storages(followed, new, origins, behind(timestamp)):
            yield self._take_messages()
        self._former_names = {}
        self._commit()

    async def _rows(
        self,
        changes: Callable[[], Portions[tuple[SentTable, Change]]],
        entries: Callable[[], Portions[Noted]],
    ) -> AsyncIterator[None]:
        """Send a transaction's rows, yielding after each chunk.

        `changes` produces the net row changes, and `entries` the journal entries. Both are called again for each pass.
        """

        async def net(part: Callable[[bytes, bytes | None, bytes | None], Versions]) -> AsyncIterator[None]:
            for send in Order(self._send).passes():
                async for found in changes():
                    for table, change in each(found):
                        send(table, *part(change.key, change.before, change.after))
                    yield

        replay, has_late = Replay(self._send), False
        async for chunk in entries():
            has_late = has_late or any(map(_is_late, chunk))
            for table, step in _steps(chunk):
                replay.learn(table, step)
        if replay.has_steps:
            async for _ in net(replay.earlier):
                yield
            async for chunk in entries():
                for table, step in _steps(chunk):
                    (replay.prepare if step.late else replay.send)(table, step)
                yield
        async for _ in net(replay.later if replay.has_steps else _whole_change):
            yield
        if has_late:
            async for chunk in entries():
                self._send_late(replay, chunk)
                yield
        if has_late and replay.has_steps:
            async for _ in net(replay.last):
                yield

    def _send_late(self, replay: Replay, entries: Iterable[Noted]) -> None:
        for entry in filter(_is_late, entries):
            if not isinstance(entry, journal.Message):
                replay.send(*entry)
            elif entry.transactional or self._standalone_message is not None:
                self._emit(entry)
            else:
                self._standalone_message = entry

    async def _read(self, low: Hint, high: Hint, wanted: Callable[[bytes], object]) -> AsyncIterator[list[Change]]:
        async for hints in self._feed.hints(low, high):
            yield await read_changes(self._coordinator.client, [hint for hint in hints if wanted(hint[1])])

    async def _entries(
        self, storages: Mapping[int, int], sent: Callable[[int], SentTable], bounds: tuple[Hint, Hint] | None = None
    ) -> Portions[Noted]:
        reader = journal.EntryReader()
        async for hints in self._feed.hints(*bounds or ((self._timestamp, b""), behind(self._timestamp))):
            yield self._wanted(reader.read(key for _, key in hints if self._is_piece(key)), storages, sent)

    def _wanted(
        self, entries: Iterable[journal.Entry], storages: Mapping[int, int], sent: Callable[[int], SentTable]
    ) -> list[Noted]:
        """Select the emitted messages, if requested, and the steps in `storages`, which maps storages to table OIDs."""
        selected: list[Noted] = []
        for entry in entries:
            if isinstance(entry, journal.Step) and entry.storage in storages:
                selected.append((sent(storages[entry.storage]), entry))
            elif isinstance(entry, journal.Message) and self._include_messages:
                selected.append(entry)
        return selected

    # ---- new storages ----------------------------------------------------------------------------

    async def _send_replaced(self, followed: Container[int], replacement: Replacement) -> AsyncIterator[None]:
        """Send the changes in the storages that a statement replaced, followed by the statement's TRUNCATE."""
        entry, era, emptied, origins, end = replacement
        async for _ in self._send_storages(followed, era, origins, end):
            yield
        self._send_truncate(emptied, restart=entry.restarts_identity)
        yield

    async def _send_storages(
        self, followed: Container[int], era: Era, origins: Mapping[int, Origin], end: Hint
    ) -> AsyncIterator[None]:
        """Send the changes before `end` in the storages of the tables in `origins`, except the `followed` storages."""
        oids = [oid for oid in origins if oid in era.tables and storage_number(era.tables[oid]) not in followed]
        if not oids:
            return
        bounds = min(origins[oid].steps_from for oid in oids), end
        if rewritten := {storage_number(era.tables[oid]): oid for oid in oids if not origins[oid].is_fresh}:
            replay = Replay(self._send)
            async for chunk in self._entries(rewritten, era.sent, bounds):  # the journal has all their changes
                for table, step in _steps(chunk):
                    replay.send(table, replace(step, rewrites=False))
                yield
        if fresh := [oid for oid in oids if origins[oid].is_fresh]:
            async for _ in self._send_new_rows(era, fresh, bounds):
                yield

    def _send_truncate(self, tables: Sequence[SentTable], *, restart: bool) -> None:
        # As in PostgreSQL, a partition's TRUNCATE is not sent if its rows are published under an ancestor's name.
        emptied = [one for one in tables if "truncate" in one.actions and one.oid == one.table.id]
        for one in emptied:
            self._describe(one, identifies=False)
        if emptied:
            self._add(pgoutput.truncate([one.oid for one in emptied], restart=restart))

    async def _send_emptying(self, old: Era, tables: Sequence[SentTable]) -> Batches:
        """Send the TRUNCATE or the deletes that remove the rows these tables had before the transaction.

        The journal has no entry for these tables, because they were not published yet or the cluster version was below
        0.7.
        """
        emptied: list[SentTable] = []
        for one in tables:
            before = old.tables.get(one.table.id)
            if before is None:
                continue
            if one.table.truncated_epoch > before.epoch:
                emptied.append(one)
            elif old.sent(before.id).identified:
                async for batch in self._delete_all(old.sent(before.id)):
                    yield batch
            elif await self._had_rows(before):
                emptied.append(one)
        self._send_truncate(emptied, restart=False)

    async def _had_rows(self, table: Table) -> bool:
        found = rows_at(self._coordinator, Spans([table]), Timestamp(self._timestamp - 1))
        try:
            return await anext((True async for rows in found if rows), False)
        finally:
            await found.aclose()

    async def _delete_all(self, table: SentTable) -> Batches:
        if "delete" in table.actions:
            async for rows in rows_at(self._coordinator, Spans([table.table]), Timestamp(self._timestamp - 1)):
                for _, value in each(rows):
                    if table.passes("delete", row := table.decode(value)):
                        self._send(table, table.delete(row))
                yield self._take_messages()

    def _send_new_rows(self, era: Era, oids: Sequence[int], bounds: tuple[Hint, Hint]) -> AsyncIterator[None]:
        """Send all rows in these tables' new storages as inserts, regardless of which transaction wrote them."""
        timestamp, storages = self._timestamp, {storage_number(era.tables[oid]): oid for oid in oids}

        async def changes() -> Portions[tuple[SentTable, Change]]:
            for table in (one for one in map(era.sent, oids) if "insert" in one.actions):
                async for rows in rows_at(self._coordinator, Spans([table.table]), timestamp):
                    yield [(table, Change(timestamp, key, None, value)) for key, value in rows]

        async def steps() -> Portions[Noted]:
            async for chunk in self._entries(storages, era.sent, bounds):
                yield [(table, replace(step, rewrites=True)) for table, step in _steps(chunk)]

        return self._rows(changes, steps)

    # ---- messages --------------------------------------------------------------------------------

    def _send(self, table: SentTable, message: bytes) -> None:
        self._describe(table, identifies=message[0] != pgoutput.INSERT)
        self._add(message)

    def _committed_us(self) -> int:
        return self._coordinator.oracle.timeline.time_of(self._timestamp) - UNIX_EPOCH_TO_2000_US

    def _emit(self, message: journal.Message) -> None:
        self._begin()
        size = len(self._header_of(message, 0)) + len(message.content)
        position = self.positions.take(self._timestamp, size)
        self._put(position, sliced.joined([self._header_of(message, position), message.content]))

    def _header_of(self, message: journal.Message, position: int) -> bytes:
        prefix = encode(message.prefix, self._encoding)
        return pgoutput.emitted_header(position, prefix, len(message.content), transactional=message.transactional)

    def _begin(self) -> None:
        timestamp = self._timestamp
        if not self.is_inside:
            self.is_inside, self._now_us = True, self._clock.wall_us() - UNIX_EPOCH_TO_2000_US
            number = timestamp & 0x7FFFFFFF | 0x80000000  # the lowest transaction IDs are reserved in PostgreSQL
            self._add(pgoutput.begin(timestamp - 1, self._committed_us(), number))

    def _describe(self, table: SentTable, *, identifies: bool) -> None:
        """Send BEGIN and the table's description, unless the consumer already has them."""
        self._begin()
        oid = table.oid
        description = table.description(self._former_names.get(oid), identifies=identifies)
        if self._timestamp > self._start and self._described.get(oid) != description:
            self._described[oid] = description
            self._put(0, description)  # a description takes no LSN, because a restarted stream sends it at other points

    def _add(self, message: bytes) -> None:
        self._put(self.positions.take(self._timestamp, len(message)), message)

    def _put(self, position: int, message: bytes) -> None:
        if self._timestamp > self._start:
            self._messages.append(pgoutput.data_header(position, self._now_us) + message)

    def _commit(self) -> None:
        timestamp, alone, self._standalone_message = self._timestamp, self._standalone_message, None
        if self.is_inside:
            if alone is not None:  # a non-transactional message cannot end at the same LSN as this transaction
                self._emit(alone)
            self.is_inside, self._now_us = False, self._clock.wall_us() - UNIX_EPOCH_TO_2000_US
            self._put(timestamp, pgoutput.commit(timestamp - 1, timestamp, self._committed_us()))
            self.positions.end(timestamp)
        elif alone is not None:
            self._now_us = self._clock.wall_us() - UNIX_EPOCH_TO_2000_US
            self._put(timestamp, sliced.joined([self._header_of(alone, timestamp), alone.content]))
            self.positions.end(timestamp)
        self.position = timestamp

    def _take_messages(self) -> list[bytes]:
        messages, self._messages = self._messages, []
        return messages


def _form_of(setting_values: Mapping[str, str], binary: bool, context: ExecContext, catalog: CatalogSnapshot) -> Format:
    """Return the output format for an era. Enum values use the labels that they had in that era."""
    settings = Settings(setting_values)
    functions = CatalogFunctions(catalog, (), settings)
    settings.catalog_now = lambda: functions
    return Format(settings, binary, context)


def _same_storage(one: Era, other: Era, oid: int) -> bool:
    """Whether a table that one era publishes has the same storage in another."""
    later = other.catalog.table_by_id(oid)
    return oid in one.tables and later is not None and storage_number(one.tables[oid]) == storage_number(later)


def _small_transactions(due: list[Hint]) -> list[Hint]:
    """Return the hints of the leading transactions that are complete in `due` and do not change the catalog."""
    cut = next((timestamp for timestamp, key in due if _is_catalog_key(key)), due[-1][0] + (len(due) < BATCH))
    return due[: bisect_left(due, (cut, b""))]


def _steps(entries: Iterable[Noted]) -> list[tuple[SentTable, journal.Step]]:
    return [entry for entry in entries if not isinstance(entry, journal.Message)]


def _is_late(entry: Noted) -> bool:
    return isinstance(entry, journal.Message) or entry[1].late


async def _single_chunk[T](items: list[T]) -> Portions[T]:
    yield items


def _whole_change(key: bytes, before: bytes | None, after: bytes | None) -> Versions:
    return before, after


def _is_refilled(before: Table | None, table: Table) -> bool:
    """Whether a table is new, or has a new storage with different rows. A plain rewrite keeps the same rows."""
    return before is None or max(table.truncated_epoch, table.written_epoch) > before.epoch


def _is_only_emptied(before: Table | None, table: Table) -> bool:
    """Whether a table was truncated, and its earlier writes can be decoded with its previous definition."""
    return before is not None and table.truncated_epoch > before.epoch and table.layouts == before.layouts


def _redefinition(change: Change) -> kinds.Change:
    database, found = codec.decode_row(change.after or change.before or b"")
    return kinds.Change(KIND_OF[type(found)], database, found.id, None if change.after is None else found)
