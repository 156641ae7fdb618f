"""Copies the rows that a subscription's tables have at the source, by COPY and so through the bulk path.

The tables of one round are read side by side, as of one position of the source. Each table's rows are committed with
that position, and the applier leaves out what came before it. A round that is interrupted keeps its finished tables.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial
from typing import Final

from shardforge.errors import DatabaseError, NetworkError
from shardforge.scheduler.cleanup import followed_by
from shardforge.scheduler.yielding import preemptible
from shardforge.shard.waiting import cancel_all
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.quoting import quote_identifier, quote_qualified
from shardforge.sql.catalog.replication import positions
from shardforge.sql.catalog.replication.descriptors import Subscription
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.outcome import CopyIn
from shardforge.sql.session.session import Session
from shardforge.sql.session.subscriptions.source import Source, check_columns

SIDE_BY_SIDE: Final = 2
SILENCE_SECONDS: Final = 600.0
"""A row filter may let a scan of the source send nothing for long."""


class FirstCopy:
    """One round."""

    def __init__(self, instance: Instance, subscription: Subscription, new_session: Callable[[], Session]) -> None:
        self.failed_at = ""
        """The table whose copy has failed."""
        self._instance, self._subscription, self._new_session = instance, subscription, new_session
        self._copying = instance.receiving[subscription.id].copying

    async def run(self, tables: list[Table]) -> None:
        """Copy these tables. Raises: the first error of any."""
        connect = partial(Source.connect, self._instance, self._subscription)
        with ExitStack() as open_ones:
            sources = [open_ones.enter_context(closing(await connect())) for _ in tables[:SIDE_BY_SIDE]]
            with closing(await connect()) as exporter:
                position, snapshot = await exporter.export(f"shardforge_copy_{self._instance.random.getrandbits(63)}")
                for source in sources:
                    await source.adopt(snapshot)
            tasks = [asyncio.create_task(preemptible(self._copy_some(source, tables, position))) for source in sources]
            try:
                await asyncio.gather(*tasks)
            finally:
                await cancel_all(tasks)

    async def _copy_some(self, source: Source, tables: list[Table], position: int) -> None:
        while tables:
            table, session = tables.pop(0), self._new_session()
            self._copying.append(table.id)
            try:
                await followed_by(self._copy(session, source, table, position), session.close)
            except DatabaseError:
                self.failed_at = f'table "{".".join(session.catalog.qualified_name(table))}"'
                raise
            finally:
                self._copying.remove(table.id)

    async def _copy(self, session: Session, source: Source, table: Table, position: int) -> None:
        schema, name = session.catalog.qualified_name(table)
        copied = await source.copied(schema, name, [column.name for column in table.columns if column.generated])
        check_columns(session.catalog, table, copied.columns)
        listed = f"({', '.join(map(quote_identifier, copied.columns))})" if copied.columns else ""
        text = f"COPY {quote_qualified(schema, name)} {listed} FROM STDIN"
        session.begin_statement(text)
        key = positions.subscribed_key(self._subscription.id, table.id)
        _, stored = await session.transaction().claim(key)
        if stored is None or positions.decode_subscribed(stored).copied is not None:
            return  # it has left the subscription, or the last worker's commit has come through
        session.transaction().put(key, positions.encode(positions.Subscribed(table.id, position)))
        prepared = session.prepare(text)
        copy = None if prepared is None else (await session.run(prepared)).copy_in
        assert copy is not None, "rows come in"
        await source.upstream.rows(copied.statement)
        await followed_by(_pass_on(source, copy), copy.close)
        await session.commit(midway=True)


async def _pass_on(source: Source, copy: CopyIn) -> None:
    while (lines := await source.upstream.receive(SILENCE_SECONDS)) is not None:
        if not lines:
            raise NetworkError("the publisher does not answer", "08006")
        await copy.feed(b"".join(lines))
    await copy.finish()
