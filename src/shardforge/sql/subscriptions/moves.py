"""Does the extra work for the subscription with which `shardforge migrate` moves a PostgreSQL database here.

A migration has a second replication slot on the source, the *comparison slot*, which retains the changes made since the
two databases were compared. It ends with a *cutover*, in which clients switch to this cluster. The subscription's
worker does the work in this module, because the command is not running for most of a migration.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import closing
from typing import Final

from shardforge.scheduler.cleanup import followed_by
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.scheduler.yielding import preemptible
from shardforge.sql.catalog.quoting import quote_literal
from shardforge.sql.catalog.replication.descriptors import Subscription
from shardforge.sql.catalog.replication.moves import DROP_TRIGGERS, INSERTS, MOVE, comparison_slot
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.session import Session
from shardforge.sql.subscriptions.source import Name, Source

TICK_SECONDS: Final = 60.0
LOG_BYTES_MAX: Final = 4 << 30
LOG_SHARE_MAX: Final = 0.25
"""The comparison slot may retain WAL up to this fraction of the database size, or LOG_BYTES_MAX if that is larger."""

log = logging.getLogger("shardforge.replication")


async def tables_without_deletes(source: Source, subscription: Subscription) -> set[Name]:
    """Return the tables of a migration for which only inserts are published.

    A new row in such a table can conflict with one that the source has deleted. The cutover copies the table again.
    """
    query = f"SELECT schemaname, tablename FROM pg_publication_tables WHERE pubname = '{INSERTS}'"
    rows = await source.upstream.rows(query) if subscription.name == MOVE else []
    return {(str(schema), str(name)) for schema, name in rows}


def comparison_job(instance: Instance, subscription: Subscription, new_session: Callable[[], Session]) -> Job:
    """Return the job that drops the comparison slot before the WAL that it retains fills the source's disk."""
    slot, kept = comparison_slot(subscription.slot or ""), "pg_current_wal_lsn() - restart_lsn"
    too_old = f"""SELECT slot_name FROM pg_replication_slots WHERE slot_name = {quote_literal(slot)} AND CASE
        WHEN {kept} > {LOG_BYTES_MAX} THEN {kept} > {LOG_SHARE_MAX} * pg_database_size(current_database())
        ELSE wal_status = 'lost' END"""

    async def check() -> None:
        with closing(await Source.connect(instance, subscription)) as source:
            if await source.upstream.rows(too_old):
                await source.drop_slot(slot)
                log.warning('dropped slot "%s", which retained too much WAL. Rerun migrate before the cutover', slot)
                session = new_session()
                await followed_by(session.execute(DROP_TRIGGERS), session.close)

    backoff = TICK_SECONDS, TICK_SECONDS
    return Job(
        "migration slot",
        Lifetime.CONTROLLER,
        lambda: preemptible(check()),
        TICK_SECONDS,
        backoff=backoff,
        subject=subscription.id,
    )
