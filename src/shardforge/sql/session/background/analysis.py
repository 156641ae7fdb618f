"""Computes a table's statistics in the background, using an internal session if it has expression indexes."""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from typing import Final

from shardforge.errors import QueryError
from shardforge.scheduler.cleanup import followed_by
from shardforge.scheduler.yielding import run_preemptible
from shardforge.sql.catalog.descriptors import SUPERUSER, Table
from shardforge.sql.catalog.statistics import TableStatistics
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.maintenance import add_computed_indexes
from shardforge.sql.session.ddl.context import begin_ddl
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.session import Session
from shardforge.sql.statistics.analysis import Analysis
from shardforge.sql.statistics.sampling import Sample

EXPRESSIONS_SECONDS: Final = 30.0
"""Timeout for evaluating a table's index expressions, so that one that never returns cannot block other tables."""


async def summarize(
    instance: Instance, database: str, table: Table, sample: Sample, only: Collection[int]
) -> TableStatistics:
    """Compute a table's statistics from a sample, omitting indexes whose expressions fail. Raises: 3D000."""
    analysis = Analysis(table, sample, only)
    if not analysis.computed_indexes:
        return analysis.statistics
    owner = instance.catalog.current(database).role_by_id(SUPERUSER)
    assert owner is not None, "the first role cannot be dropped"
    session = Session(instance, user=owner.name, database=database)
    instance.remove(session)  # not counted as a database user, so DROP DATABASE does not wait for it
    await followed_by(_evaluate(session, table, analysis), session.close)
    return analysis.statistics


async def _evaluate(session: Session, table: Table, analysis: Analysis) -> None:
    session.settings.set("lock_timeout", "1", local=False)
    session.begin_statement("ANALYZE")
    ddl = Ddl(begin_ddl(session))
    ddl.transaction.read_only = True
    try:
        async with asyncio.timeout(EXPRESSIONS_SECONDS):
            await run_preemptible(add_computed_indexes, ddl, table, analysis)
    except QueryError, TimeoutError:
        return  # the statistics of the columns and plain indexes are already complete
