"""CREATE and REFRESH MATERIALIZED VIEW: the query runs in the session, and its rows go into the view's table."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from dataclasses import replace
from typing import Any

from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.dispatch import on_current_catalog
from shardforge.sql.ddl.views import materialized
from shardforge.sql.session.ddl.context import SessionDdl
from shardforge.sql.session.ddl.restricted import as_owner
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.results.cursors import spooled
from shardforge.sql.session.results.outcome import Outcome
from shardforge.sql.session.state import SessionState
from shardforge.sql.session.transaction import read_only

Node = dict[str, Any]


async def create(session: SessionState, node: Node, prepared: Prepared) -> Outcome:
    """CREATE MATERIALIZED VIEW [IF NOT EXISTS] ... [WITH NO DATA]."""
    context = session.context()
    context.transaction = session.transaction()
    ctx, text = SessionDdl(session), prepared.statement.text
    with context.transaction.as_of_now():
        table = await on_current_catalog(ctx, text, lambda ddl: materialized.create_materialized_view(ddl, node))
    if table is None or node["into"].get("skipData"):
        return Outcome("CREATE MATERIALIZED VIEW")
    with as_owner(session, table):
        return Outcome(f"SELECT {await _fill(session, Ddl(ctx, text), table, prepared)}")


async def refresh(session: SessionState, node: Node, prepared: Prepared, params: Sequence[Any]) -> Outcome:
    """REFRESH MATERIALIZED VIEW [CONCURRENTLY] ... [WITH NO DATA]."""
    if session.read_only:
        raise read_only.refusal("REFRESH MATERIALIZED VIEW")
    context = session.context()
    context.transaction = session.transaction()
    ctx, text = SessionDdl(session), prepared.statement.text
    with context.transaction.as_of_now():
        table = await on_current_catalog(ctx, text, lambda ddl: materialized.begin_refresh(ddl, node))
    ddl = Ddl(ctx, text)
    with as_owner(session, table):
        if node.get("concurrent"):
            with closing(context.spools()) as spools:
                rows = await spooled(await _run(session, prepared, _rows_of(ddl, table)), spools)
                with context.transaction.as_of_now():
                    await materialized.replace_rows(ddl, table, rows)
        elif not node.get("skipData"):
            await _fill(session, ddl, table, prepared)
    return Outcome("REFRESH MATERIALIZED VIEW")


def _rows_of(ddl: Ddl, table: Table) -> Node:
    star: Node = {"ResTarget": {"val": {"ColumnRef": {"fields": [{"A_Star": {}}]}}}}
    source = {"RangeVar": materialized.computed(ddl.catalog, table)}
    select = {"targetList": [star], "fromClause": [source], "limitOption": "LIMIT_OPTION_DEFAULT", "op": "SETOP_NONE"}
    return {"SelectStmt": select}


async def _run(session: SessionState, prepared: Prepared, node: Node) -> Outcome:
    return await session.runner.run(session.runner.prepare_parsed(replace(prepared.statement, node=node, text=""), ()))


async def _fill(session: SessionState, ddl: Ddl, table: Table, prepared: Prepared) -> int:
    """Insert the query's rows; how many there are."""
    insert = {"relation": materialized.computed(ddl.catalog, table), "selectStmt": _rows_of(ddl, table)}
    filled = await _run(session, prepared, {"InsertStmt": insert})
    with session.transaction().as_of_now():
        current = ddl.catalog.table_by_id(table.id)
        assert current is not None, "it is locked"
        await materialized.mark_populated(ddl, current, populated=True)
    return int(filled.tag.rsplit(" ", 1)[1])
