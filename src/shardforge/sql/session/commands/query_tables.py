"""Implements the statements that fill a table from a query.

These are CREATE TABLE AS, SELECT INTO, and CREATE and REFRESH MATERIALIZED VIEW. Each creates or empties the table with
DDL, and then runs an INSERT of the query in the session.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from dataclasses import replace
from typing import Any

from shardforge.errors import QueryError
from shardforge.sql.bind.expressions.declared_domains import WITH_DOMAINS
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.ddl import create_table_for_query
from shardforge.sql.ddl.command_names import command_name
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.dispatch import run_with_retries
from shardforge.sql.ddl.views import materialized
from shardforge.sql.parse import Node
from shardforge.sql.session.commands import prepared_sql
from shardforge.sql.session.ddl.context import SessionDdl
from shardforge.sql.session.ddl.restricted import as_owner
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.preparing.statements import carried_query
from shardforge.sql.session.results.cursors import spooled
from shardforge.sql.session.results.outcome import Outcome
from shardforge.sql.session.state import SessionState
from shardforge.sql.session.transaction import read_only
from shardforge.sql.session.transaction.table_locks import prepare_locked


async def create(session: SessionState, node: Node, prepared: Prepared, params: Sequence[Any]) -> Outcome:
    """Run CREATE TABLE AS, SELECT INTO or CREATE MATERIALIZED VIEW."""
    if session.read_only:
        raise read_only.refusal(command_name(prepared.node))
    if node.get("objtype") == "OBJECT_MATVIEW":
        return await _create_view(session, node, prepared)
    into = node.get("intoClause") or node["into"]
    query, types = carried_query(prepared.node), prepared.parameter_types
    assert query is not None, "both statements contain a query"
    statement, variables = prepared.statement, prepared.variables
    if "ExecuteStmt" in query:
        executed, params = prepared_sql.executed(session, query["ExecuteStmt"], prepared.text)
        statement, types, variables = executed.parsed(), executed.parameter_types, executed.variables
        query = statement.node
        if not query.keys() & {"SelectStmt"}:
            raise QueryError("prepared statement is not a SELECT", "42809")
    context = session.context()
    context.transaction = session.transaction()
    described = {"SelectStmt": {**query["SelectStmt"], WITH_DOMAINS: True}}
    inner = await prepare_locked(session, replace(statement, node=described), types, variables, part=None)
    prepared.take_miss(inner)
    if inner.columns is None:
        raise QueryError("the query of CREATE TABLE AS has no result columns", "42601")
    exists_ok = node.get("if_not_exists", False)
    with context.transaction.as_of_now():
        table = await create_table_for_query(into, inner.columns, SessionDdl(session), exists_ok)
    if table is None:
        return Outcome("CREATE TABLE AS")
    if into.get("skipData"):
        return Outcome("SELECT 0" if "ExecuteStmt" in node["query"] else "CREATE TABLE AS")
    insert = {"relation": materialized.computed(session.catalog, table), **_source_of_insert(query)}
    filling = replace(statement, node={"InsertStmt": insert})
    filled = await session.runner.run(session.runner.prepare_parsed(filling, types, variables=variables), params)
    count = int(filled.tag.rsplit(" ", 1)[1])
    return Outcome(f"SELECT {count}")


def _source_of_insert(query: Node) -> Node:
    """Convert the query to INSERT clauses. A data-modifying WITH moves to the INSERT, as it must be top-level."""
    select = query.get("SelectStmt", {})
    clause = select.get("withClause")
    if clause is None or all("SelectStmt" in cte["CommonTableExpr"]["ctequery"] for cte in clause["ctes"]):
        return {"selectStmt": query}
    rest = {key: value for key, value in select.items() if key != "withClause"}
    return {"withClause": clause, "selectStmt": {"SelectStmt": rest}}


async def _create_view(session: SessionState, node: Node, prepared: Prepared) -> Outcome:
    """CREATE MATERIALIZED VIEW [IF NOT EXISTS] ... [WITH NO DATA]."""
    context = session.context()
    context.transaction = session.transaction()
    ctx, text = SessionDdl(session), prepared.statement.text
    with context.transaction.as_of_now():
        table = await run_with_retries(ctx, text, lambda ddl: materialized.create_materialized_view(ddl, node))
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
        table = await run_with_retries(ctx, text, lambda ddl: materialized.begin_refresh(ddl, node))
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
    """Insert the rows of a materialized view's query, and return their number."""
    insert = {"relation": materialized.computed(ddl.catalog, table), "selectStmt": _rows_of(ddl, table)}
    filled = await _run(session, prepared, {"InsertStmt": insert})
    with session.transaction().as_of_now():
        current = ddl.catalog.table_by_id(table.id)
        assert current is not None, "it is locked"
        await materialized.mark_populated(ddl, current, populated=True)
    return int(filled.tag.rsplit(" ", 1)[1])
