"""The commits of a database as messages of pgoutput: whole transactions, in the order of their timestamps.

One feed follows the published tables and the catalog. So the decoder has the catalog as it was at each commit, and
reads old rows by their definitions of then. When other storages are published, the feed follows those from there.

A transaction's position is one below its timestamp, and its end is the timestamp. Commits that share a timestamp are
sent as one transaction.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Collection, Iterable, Sequence
from itertools import groupby
from typing import Final

from shardforge.ids import Timestamp
from shardforge.keys import prefix_end
from shardforge.scheduler.yielding import each, yield_now
from shardforge.shard.leader.messages import Bounds
from shardforge.shard.leader.watches import Hint
from shardforge.sql.catalog import codec
from shardforge.sql.catalog import snapshot as snapshots
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.keyspace import IndexSpace, table_finder
from shardforge.sql.catalog.loading import snapshots_of
from shardforge.sql.catalog.replication.publishing import Published, publications, published
from shardforge.sql.catalog.snapshot import KIND_OF, CatalogSnapshot
from shardforge.sql.session.info.catalog_functions import CatalogFunctions
from shardforge.sql.session.process import UNIX_EPOCH_TO_2000_US
from shardforge.sql.session.replication import pgoutput
from shardforge.sql.session.replication.tables import Format, Order, SentTable
from shardforge.sql.session.settings.values import Settings
from shardforge.sql.session.state import SessionState
from shardforge.txn.feed import BATCH, Change, Feed, behind, read_changes, rows_at

_CATALOG: Final = codec.CATALOG_PREFIX, prefix_end(codec.CATALOG_PREFIX)
_OF_TEXT: Final = ("client_encoding", "datestyle", "intervalstyle", "timezone", "extra_float_digits", "bytea_output")

Batches = AsyncGenerator[list[bytes], None]


class _Spans:
    """Keys for a feed: the rows of some tables, and perhaps the catalog."""

    def __init__(self, tables: Collection[Table], *more: Bounds) -> None:
        self._spans = {*more, *(span for table in tables for span in IndexSpace(table, table.indexes[0]).whole())}
        self._shared = any(table.sharding.kind == "colocated" for table in tables)
        self.table_of = table_finder(tables)

    def whole(self) -> list[Bounds]:
        """See `Keys`."""
        return sorted(self._spans)

    def owner(self) -> Callable[[bytes], bool] | None:
        """See `Keys`."""
        return (lambda key: _of_catalog(key) or self.table_of(key) is not None) if self._shared else None

    def infix(self) -> bytes:
        """See `Keys`."""
        return b""


def _of_catalog(key: bytes) -> bool:
    return key.startswith(codec.CATALOG_PREFIX)


class _Era:
    """What is published between two changes of the catalog."""

    def __init__(self, catalog: CatalogSnapshot, names: Collection[str], form: Format) -> None:
        self.catalog = catalog
        self.functions = CatalogFunctions(catalog, (), form.settings)
        wanted = [publication for publication in publications(catalog) if publication.name in names]
        self._by: dict[int, list[Published]] = {}
        self.tables: dict[int, Table] = {}
        for table in each(list(catalog.tables())):
            by = [one for publication in wanted if (one := published(catalog, publication, table))]
            if by and (table.partitioning is None or any(one.publication.via_root for one in by)):
                self._by[table.id], self.tables[table.id] = by, table
        self.storages = {table.storage_id for table in self.tables.values()}
        self.spans = _Spans(self.tables.values(), _CATALOG)
        self._form = form
        self._sent: dict[int, SentTable] = {}

    def sent(self, oid: int) -> SentTable:
        """The messages of a published table."""
        if oid not in self._sent:
            self._sent[oid] = SentTable(self.catalog, self.tables[oid], self._by[oid], self._form)
        return self._sent[oid]


class Decoder:
    """Made by `open`, and used on a preemptible stack. Close it."""

    _era: _Era
    _feed: Feed

    def __init__(self, session: SessionState, names: Collection[str], since: Timestamp, *, binary: bool) -> None:
        self.position = since
        """Everything up to here has been handed out."""
        self.last_commit = Timestamp(0)
        """The end of the last transaction that had something to send."""
        self._coordinator, self._clock, self._names = session.coordinator, session.instance.clock, names
        settings = Settings({name: session.settings.show(name) for name in _OF_TEXT})
        settings.catalog_now = lambda: self._era.functions  # for the labels that enums had then
        self._form = Format(settings, binary, session.context())
        self._described: dict[int, bytes] = {}
        self._messages: list[bytes] = []
        self._timestamp = since
        self._header = b""
        """The beginning of the messages of the transaction under way; empty while it has had none."""

    @classmethod
    async def open(cls, session: SessionState, names: Collection[str], since: Timestamp, *, binary: bool) -> Decoder:
        """The changes of some publications after a timestamp. Raises: 72000 if they are not kept."""
        decoder = cls(session, names, since, binary=binary)
        rows = [row async for rows in rows_at(session.coordinator, _Spans((), _CATALOG), since) for _, row in rows]
        described = [(KIND_OF[type(found)], database, found) for database, found in map(codec.decode_row, each(rows))]
        decoder._era = _Era(
            snapshots_of(described, session.catalog.virtual)[session.catalog.database.id], names, decoder._form
        )
        decoder._feed = await Feed.open(session.coordinator, decoder._era.spans, session.instance.spill, since)
        return decoder

    def close(self) -> None:
        """Let go of old versions."""
        self._feed.close()

    async def wait(self, seconds: float) -> None:
        """Return when something may have been committed, or after so many seconds."""
        await self._feed.wait(seconds)

    async def messages(self) -> Batches:
        """Batches of all that was committed before this call. Small transactions are read together."""
        feed, until = self._feed, await self._coordinator.oracle.next()
        await feed.fill(until)
        while due := await feed.due(until):
            old = self._era
            if small := _small_ones(due):
                changes = await read_changes(self._coordinator.access, small)
                for timestamp, some in groupby(changes, key=lambda change: change.timestamp):
                    self._small(timestamp, list(some))
                self.position = small[-1][0]
            else:
                async for batch in self._any(due[0][0]):
                    yield batch
            yield self._taken()
            feed.advance(self.position)
            if (new := self._era) is not old and new.storages != old.storages:
                added = [table for table in new.tables.values() if table.storage_id not in old.storages]
                await feed.follow(new.spans, _Spans(added).whole())
                await feed.fill(until)
            await yield_now()
        feed.advance(until)
        self.position = feed.position

    def _small(self, timestamp: Timestamp, changes: Sequence[Change]) -> None:
        """A transaction whose changes are all here, and that leaves the catalog alone."""
        self._timestamp, era = timestamp, self._era
        found = [(era.sent(oid), one.before, one.after) for one in changes if (oid := era.spans.table_of(one.key))]
        for step in Order(self._send).passes():
            for table, before, after in found:
                step(table, before, after)
        self._commit()

    async def _any(self, timestamp: Timestamp) -> Batches:
        """A transaction of any size, which may have changed the catalog."""
        self._timestamp, old = timestamp, self._era
        of_catalog = self._read((timestamp, _CATALOG[0]), (timestamp, _CATALOG[1]), _of_catalog)
        redefined = [_redefinition(one) async for some in of_catalog for one in some]
        new = self._era = _Era(old.catalog.advanced(redefined), self._names, self._form) if redefined else old
        before = {oid: old.catalog.table_by_id(oid) for oid in new.tables}
        refilled = [new.sent(oid) for oid, table in new.tables.items() if _is_refilled(before[oid], table)]
        gone = {one.table.id for one in refilled}
        rows = _Spans([table for oid, table in old.tables.items() if oid not in gone])
        for step in Order(self._send).passes():
            async for changes in self._read((timestamp, b""), behind(timestamp), rows.table_of):
                for change in changes:
                    oid = rows.table_of(change.key) or 0
                    stays = oid in new.tables and new.tables[oid].storage_id == old.tables[oid].storage_id
                    step((new if stays else old).sent(oid), change.before, change.after)
                yield self._taken()
        async for batch in self._refill(old, refilled):
            yield batch
        self._commit()

    async def _read(self, low: Hint, high: Hint, wanted: Callable[[bytes], object]) -> AsyncIterator[list[Change]]:
        async for hints in self._feed.hints(low, high):
            yield await read_changes(self._coordinator.access, [hint for hint in hints if wanted(hint[1])])

    async def _refill(self, old: _Era, tables: Sequence[SentTable]) -> Batches:
        """Tables with a new storage, whose rows need not be versions of this transaction: all are sent."""
        emptied: list[SentTable] = []
        for one in tables:
            before = old.tables.get(one.table.id)
            if before is None:
                continue
            if one.table.truncated_epoch > before.epoch:
                emptied.append(one)
            elif old.sent(before.id).identified:
                async for batch in self._whole(old.sent(before.id), gone=True):
                    yield batch
            elif await self._had_rows(before):
                emptied.append(one)
        # As in PostgreSQL, the TRUNCATE of a partition is not sent where its rows go out as another table's.
        emptied = [one for one in emptied if "truncate" in one.actions and one.oid == one.table.id]
        for one in emptied:
            self._describe(one)
        if emptied:
            self._messages.append(self._header + pgoutput.truncate([one.oid for one in emptied]))
        for one in tables:
            async for batch in self._whole(one, gone=False):
                yield batch

    async def _had_rows(self, table: Table) -> bool:
        found = rows_at(self._coordinator, _Spans([table]), Timestamp(self._timestamp - 1))
        try:
            return await anext((True async for rows in found if rows), False)
        finally:
            await found.aclose()

    async def _whole(self, table: SentTable, *, gone: bool) -> Batches:
        """Delete all rows that were there before the transaction, or insert all that are there after it."""
        action, message = ("delete", table.delete) if gone else ("insert", table.insert)
        if action in table.actions:
            async for rows in rows_at(self._coordinator, _Spans([table.table]), Timestamp(self._timestamp - gone)):
                for row in map(table.decode, _values(each(rows))):
                    if table.passes(action, row):
                        self._send(table, message(row))
                yield self._taken()

    # ---- messages --------------------------------------------------------------------------------

    def _send(self, table: SentTable, message: bytes) -> None:
        self._describe(table)
        self._messages.append(self._header + message)

    def _describe(self, table: SentTable) -> None:
        """Begin the transaction and describe the table, unless the consumer has that."""
        if not self._header:
            timestamp = self._timestamp
            self._header = pgoutput.data_header(timestamp - 1, self._clock.wall_us() - UNIX_EPOCH_TO_2000_US)
            number = timestamp & 0x7FFFFFFF | 0x80000000  # the lowest numbers are special in PostgreSQL
            self._messages.append(
                self._header + pgoutput.begin(timestamp - 1, timestamp - UNIX_EPOCH_TO_2000_US, number)
            )
        if self._described.get(table.oid) != table.description:
            self._described[table.oid] = table.description
            self._messages.append(self._header + table.description)

    def _commit(self) -> None:
        timestamp = self.position = self._timestamp
        if self._header:
            header = pgoutput.data_header(timestamp, self._clock.wall_us() - UNIX_EPOCH_TO_2000_US)
            self._messages.append(header + pgoutput.commit(timestamp - 1, timestamp, timestamp - UNIX_EPOCH_TO_2000_US))
            self._header, self.last_commit = b"", timestamp

    def _taken(self) -> list[bytes]:
        messages, self._messages = self._messages, []
        return messages


def _small_ones(due: list[Hint]) -> list[Hint]:
    """The first transactions that are there whole, and that leave the catalog alone."""
    cut = next((timestamp for timestamp, key in due if _of_catalog(key)), due[-1][0] + (len(due) < BATCH))
    return due[: bisect_left(due, (cut, b""))]


def _values(rows: Iterable[tuple[bytes, bytes]]) -> Iterable[bytes]:
    return (value for _, value in rows)


def _is_refilled(before: Table | None, table: Table) -> bool:
    """Whether a table is new, or has a new storage with other rows. A mere rewrite has the same ones."""
    return before is None or max(table.truncated_epoch, table.written_epoch) > before.epoch


def _redefinition(change: Change) -> snapshots.Change:
    database, found = codec.decode_row(change.after or change.before or b"")
    return snapshots.Change(KIND_OF[type(found)], database, found.id, None if change.after is None else found)
