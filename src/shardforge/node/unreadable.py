"""Logs which rows are lost when a shard's files are corrupt and no other replica can repair them.

A background job counts the rows of every table with `shardforge.skip_damaged` on. Each scan then skips the unreadable
ranges and emits a notice for each, and the job logs these notices for the operator.
"""

from __future__ import annotations

import logging
from contextlib import suppress

from shardforge.errors import DatabaseError
from shardforge.ids import ShardId
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.shard.host.host import Host
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.session import Session

TICK_SECONDS = 1.0

log = logging.getLogger("shardforge.node")
error_log = logging.getLogger("shardforge.error")


def unreadable_job(host: Host, instance: Instance) -> Job:
    """The job that scans for unreadable rows whenever another shard turns out to be corrupt."""
    reported: set[ShardId] = set()

    async def report() -> None:
        if damaged := host.frozen.keys() - reported:
            for line in await unreadable(instance):
                for logger in (log, error_log):
                    logger.error("%s", line)
            reported.update(damaged)

    return Job("unreadable rows", Lifetime.INCARNATION, report, TICK_SECONDS, at_once=True)


async def unreadable(instance: Instance) -> list[str]:
    """Return one line for each unreadable range in any table of any database."""
    found = []
    for database in instance.catalog.databases():
        session = Session(instance, user="shardforge", database=database.name)
        try:
            for name in ("skip_damaged = on", "columnar = off"):
                await session.execute(f"SET shardforge.{name}")
            rows, _ = await session.execute(
                "SELECT c.oid::regclass::text FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace"
                " WHERE c.relkind = 'r' AND n.nspname NOT IN ('pg_catalog', 'information_schema')"
            )
            for (table,) in rows:
                with suppress(DatabaseError):  # dropped meanwhile
                    await session.execute(f"SELECT count(*) FROM {table}")
            found += [f'database "{database.name}": {notice.message}' for _, notice in session.notices]
        finally:
            await session.close()
    return found
