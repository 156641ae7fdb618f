"""Runs a statement that rules (CREATE RULE) have rewritten into a list of statements (see `preparing.rules`)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.results.cursors import returned, spooled
from shardforge.sql.session.results.outcome import Outcome, Row
from shardforge.sql.session.state import SessionState


async def run(session: SessionState, node: dict[str, Any], prepared: Prepared, params: Sequence[Any]) -> Outcome:
    """Run the replacement statements in order. The one marked `counts` supplies the row count of the command tag."""
    prepared = session.refreshed(prepared)
    session.check_privileges(prepared)
    await session.audit_use(prepared.kind, prepared.needs)
    count, columns, spools = 0, prepared.columns, session.context().spools()
    rows: Sequence[Row] = []
    earlier: list[Outcome] = []
    try:
        for step in prepared.steps or ():
            outcome = await session.runner.run(step.prepared, params)
            found = await spooled(outcome, spools)
            if prepared.columns is None and outcome.columns is not None:
                if columns is not None:
                    earlier.append(returned("SELECT", columns, len(rows), rows))
                earlier += outcome.earlier
                columns, rows = outcome.columns, found  # a rule's SELECT, visible only in the simple protocol
            if step.counts:
                count = int(outcome.complete(len(found)).rsplit(" ", 1)[-1])
                rows = found if step.prepared.columns else rows
    except BaseException:
        spools.close()
        raise
    last = returned(prepared.tag, columns, count, rows)
    last.earlier = tuple(earlier)
    return last
