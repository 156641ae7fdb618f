"""CREATE TABLE AS and SELECT INTO: the session makes an empty table, and fills it with an INSERT of the query."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from shardforge.errors import QueryError
from shardforge.sql.ddl import create_table_for_query
from shardforge.sql.ddl.views.materialized import computed
from shardforge.sql.session.commands import materialized, prepared_sql
from shardforge.sql.session.ddl.context import SessionDdl
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.preparing.statements import carried_query
from shardforge.sql.session.results.outcome import Outcome
from shardforge.sql.session.state import SessionState
from shardforge.sql.session.transaction import read_only
from shardforge.sql.session.transaction.table_locks import prepare_locked

Node = dict[str, Any]


async def run(session: SessionState, node: Node, prepared: Prepared, params: Sequence[Any]) -> Outcome:
    """CREATE TABLE AS and SELECT INTO."""
    if session.read_only:
        raise read_only.refusal(read_only.command_name(prepared.node))
    if node.get("objtype") == "OBJECT_MATVIEW":
        return await materialized.create(session, node, prepared)
    into = node.get("intoClause") or node["into"]
    query, types = carried_query(prepared.node), prepared.parameter_types
    assert query is not None, "both have one"
    statement, variables = prepared.statement, prepared.variables
    if "ExecuteStmt" in query:
        executed, params = prepared_sql.executed(session, query["ExecuteStmt"], prepared.text)
        statement, types, variables = executed.parsed(), executed.parameter_types, executed.variables
        query = statement.node
        if not query.keys() & {"SelectStmt"}:
            raise QueryError("prepared statement is not a SELECT", "42809")
    context = session.context()
    context.transaction = session.transaction()
    inner = await prepare_locked(session, replace(statement, node=query), types, variables, part=None)
    prepared.take_miss(inner)
    if inner.columns is None:
        raise QueryError("the query of CREATE TABLE AS has no result columns", "42601")
    exists_ok = node.get("if_not_exists", False)
    with context.transaction.as_of_now():
        made = await create_table_for_query(into, inner.columns, SessionDdl(session), exists_ok)
    if made is None or into.get("skipData"):
        return Outcome("CREATE TABLE AS")
    insert = {"relation": computed(session.catalog, made), **_source_of_insert(query)}
    filling = replace(statement, node={"InsertStmt": insert})
    filled = await session.runner.run(session.runner.prepare_parsed(filling, types, variables=variables), params)
    count = int(filled.tag.rsplit(" ", 1)[1])
    return Outcome(f"SELECT {count}")


def _source_of_insert(query: Node) -> Node:
    """The query as parts of an INSERT. A WITH that has changes becomes the INSERT's, as only the top level has such."""
    select = query.get("SelectStmt", {})
    clause = select.get("withClause")
    if clause is None or all("SelectStmt" in cte["CommonTableExpr"]["ctequery"] for cte in clause["ctes"]):
        return {"selectStmt": query}
    rest = {key: value for key, value in select.items() if key != "withClause"}
    return {"withClause": clause, "selectStmt": {"SelectStmt": rest}}
