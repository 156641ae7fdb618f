"""Implements the two extra duties of a subscription's worker during `shardforge migrate`.

That command migrates a PostgreSQL database (the source) to this cluster through a subscription. It copies the tables,
compares the two databases, and in a later run performs the *cutover*, in which clients switch to this cluster. The
command is not running in between, so the worker has to:

- Find the tables for which the source publishes only inserts, and skip duplicate keys in them.
- Limit the WAL that the *comparison slot* retains. This second replication slot on the source holds the changes made
  since the last comparison, so that the next comparison needs to check only those.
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
    """Return the tables for which a migration publishes only inserts, because they have no replica identity.

    Rows that the source deletes from such a table remain here, so a later insert may have a duplicate key. The worker
    skips that insert, and the cutover copies the table again.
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
                # The migration's triggers in this cluster track changes since the last comparison
                # (`migration.workspace`). Without the slot, the next comparison cannot use what they record.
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
