"""Performs the initial copy of a subscription's tables. It uses COPY, and therefore the bulk load path.

The tables of one round are read in parallel, as of one source position. Each table's rows are committed together with
that position, and the applier skips the changes before it. An interrupted round keeps the tables that it finished.

DDL is not isolated by snapshots: a rewritten table looks empty to an older snapshot, and a name can come to refer to
another table. So a table's rows are accepted only if its definition, checked after the read has locked the table, still
matches the snapshot. Otherwise the round ends, and the next round uses a newer snapshot.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial
from typing import Final

from shardforge.errors import DatabaseError, NetworkError, serialization_failure
from shardforge.scheduler.cleanup import followed_by
from shardforge.scheduler.waiting import cancel_all, spawn
from shardforge.scheduler.yielding import preemptible
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.quoting import quote_identifier, quote_qualified
from shardforge.sql.catalog.replication import positions
from shardforge.sql.catalog.replication.descriptors import Subscription
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.results.outcome import CopyIn, Outcome
from shardforge.sql.session.session import Session
from shardforge.sql.subscriptions.source import Copied, Definition, Name, Source, check_columns, local_table

PARALLEL_COPIES: Final = 2
SILENCE_SECONDS: Final = 600.0
"""The timeout is long because a scan with a row filter can send nothing for a long time."""

log = logging.getLogger("shardforge.replication")


class Snapshot:
    """A snapshot of the source: its position, and the definitions of some tables at that position."""

    def __init__(self, exporter: Source, position: int, definitions: dict[Name, Definition]) -> None:
        self.position = position
        self._exporter, self._definitions = exporter, definitions
        self._exporter_lock = asyncio.Lock()

    @classmethod
    async def take(cls, exporter: Source, slot: str, readers: list[Source], names: list[Name]) -> Snapshot:
        """Export a snapshot on the connection `exporter`, and import it in the `readers`.

        The exporter itself does not use the snapshot, so it can see later DDL.
        """
        # If the source's snapshots do not cover its catalog, the definitions cannot be read at the snapshot. They are
        # read before it instead: if they are still the same after the copy, they also held at the snapshot.
        earlier = None if await exporter.has_snapshot_catalog() else await exporter.definitions(names)
        position, exported = await exporter.export(slot)
        for reader in readers:
            await reader.adopt(exported)
        await exporter.drop_slot(slot)
        return cls(exporter, position, await readers[0].definitions(names) if earlier is None else earlier)

    async def is_outdated(self, name: Name) -> bool:
        """Whether DDL has changed the table that a name refers to since the snapshot."""
        async with self._exporter_lock:
            return (await self._exporter.definitions([name])).get(name) != self._definitions.get(name)


class FirstCopy:
    """One round of copying, in which all tables are read as of one snapshot."""

    _snapshot: Snapshot

    def __init__(self, instance: Instance, subscription: Subscription, new_session: Callable[[], Session]) -> None:
        self.failed_at = ""
        """The table whose copy failed."""
        self._instance, self._subscription, self._new_session = instance, subscription, new_session
        self._copying = instance.receiving[subscription.id].copying

    async def run(self, tables: dict[Name, Table]) -> None:
        """Copy these tables, stopping early if the snapshot becomes outdated. Raises the first error from any table."""
        connect, waiting = partial(Source.connect, self._instance, self._subscription), list(tables.items())
        with ExitStack() as stack:
            exporter = stack.enter_context(closing(await connect()))
            readers = [stack.enter_context(closing(await connect())) for _ in waiting[:PARALLEL_COPIES]]
            slot = f"shardforge_copy_{self._instance.random.getrandbits(63)}"
            self._snapshot = await Snapshot.take(exporter, slot, readers, list(tables))
            tasks = [spawn(preemptible(self._copy_pending(reader, waiting))) for reader in readers]
            try:
                await asyncio.gather(*tasks)
            finally:
                await cancel_all(tasks)

    async def _copy_pending(self, reader: Source, waiting: list[tuple[Name, Table]]) -> None:
        """Copy waiting tables with one reader until none is left.

        The lock on each source table is released after its copy, because DDL that waits for it could block the other
        reader.
        """
        while waiting:
            (name, table), session = waiting.pop(0), self._new_session()
            self._copying.append(table.id)
            try:
                await followed_by(self._copy(session, reader, name, table), session.close)
            except DatabaseError:
                shown = f'table "{".".join(name)}"'
                if not await self._snapshot.is_outdated(name):
                    self.failed_at = shown
                    raise
                log.info('subscription "%s" needs a newer snapshot because %s changed', self._subscription.name, shown)
                waiting.clear()
            else:
                await reader.unlock()
            finally:
                self._copying.remove(table.id)
        reader.close()

    async def _copy(self, session: Session, reader: Source, name: Name, table: Table) -> None:
        copied = await reader.copied(*name, [column.name for column in table.columns if column.generated])
        check_columns(session.catalog, table, copied.columns)
        session.begin_statement(f"COPY {quote_qualified(*name)} FROM STDIN")
        key = positions.subscribed_key(self._subscription.id, table.id)
        _, stored = await session.transaction().claim(key)
        if stored is None or positions.decode_subscribed(stored).copied is not None:
            return  # the table left the subscription, or the previous worker's commit succeeded
        session.transaction().put(key, positions.encode(positions.Subscribed(table.id, self._snapshot.position)))
        await (self._copy_rows if copied.columns else self._copy_count)(session, reader, name, copied)
        if local_table(session.catalog, *name).id != table.id:
            raise serialization_failure("The name now refers to a different local table.", cause="DDL")
        await session.commit(midway=True)

    async def _copy_rows(self, session: Session, reader: Source, name: Name, copied: Copied) -> None:
        column_list = ", ".join(map(quote_identifier, copied.columns))
        copy = (await _run(session, f"COPY {quote_qualified(*name)} ({column_list}) FROM STDIN")).copy_in
        assert copy is not None, "the statement is a COPY FROM"
        query = f"COPY (SELECT {column_list} {copied.clauses}) TO STDOUT"
        await followed_by(self._pass_on(reader, name, query, copy), copy.close)

    async def _pass_on(self, reader: Source, name: Name, query: str, copy: CopyIn) -> None:
        await self._read(reader, name, query)
        while (lines := await reader.upstream.receive(SILENCE_SECONDS)) is not None:
            if not lines:
                raise NetworkError("the publisher does not answer", "08006")
            await copy.feed(b"".join(lines))
        await copy.finish()

    async def _copy_count(self, session: Session, reader: Source, name: Name, copied: Copied) -> None:
        """Copy a table with no published columns. COPY does not accept an empty column list, so this uses INSERT."""
        [[count]] = await self._read(reader, name, f"SELECT count(*) {copied.clauses}")
        text = f"INSERT INTO {quote_qualified(*name)} SELECT FROM generate_series(1, {int(count or 0)})"
        await session.fetch_all(await _run(session, text))

    async def _read(self, reader: Source, name: Name, query: str) -> list[list[str | None]]:
        """Start a query on the source, and raise 40001 if the table has changed since the snapshot.

        By the time the source responds, the query has resolved and locked its tables. This needs only the SELECT
        privilege.
        """
        rows = await reader.upstream.rows(query)
        if await self._snapshot.is_outdated(name):
            raise serialization_failure("The table has changed on the source.", cause="DDL")
        return rows


async def _run(session: Session, text: str) -> Outcome:
    prepared = session.prepare(text)
    assert prepared is not None, "the text has a statement"
    return await session.run(prepared)
