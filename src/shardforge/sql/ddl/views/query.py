"""Converts the query of a view, materialized view or policy to the form that the catalog stores.

That form is a `View` with the query's text, its bindings (the objects that the names in the text resolved to), and the
lists of objects that it depends on.
"""

from __future__ import annotations

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.ids import TableId
from shardforge.sql import pgdata
from shardforge.sql.bind import BindEnvironment, tree
from shardforge.sql.bind.definitions import parsed
from shardforge.sql.bind.query.select import bind_query
from shardforge.sql.bind.scope import Scope, Shared
from shardforge.sql.catalog.descriptors import View
from shardforge.sql.catalog.typenames import type_below
from shardforge.sql.ddl import expressions
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.parse import deparse_statement
from shardforge.sql.stored.recording import Recording, written_out


def stored_query(ddl: Ddl, query: Node) -> tuple[View, tree.Query]:
    """Bind a query. Returns its stored form, as a View with no name or columns, and the bound query."""
    _check_kind(query)
    recording = Recording(expressions.environment(ddl))
    parse_tree = recording.own(query)
    bound = recording.bind(parse_tree)
    assert isinstance(bound, tree.Query), "a view's query is a SELECT or VALUES"
    expressions.require_schemas(ddl, recording.environment)
    view = _with_bindings(
        View(TableId(0), "", 0, deparse_statement(written_out(recording.environment, parse_tree)), ()), recording, bound
    )
    return view, bound


def converted_query(environment: BindEnvironment, view: View) -> View:
    """Add bindings to a query stored by an earlier release, resolving its names in the given environment."""
    recording = Recording(environment)
    shared = Shared(recording.environment)
    shared.env.search_path, shared.silent = view.search_path or environment.search_path, 1
    bound = bind_query(Scope(shared), parsed(view.query, recording.definition)["SelectStmt"])
    return _with_bindings(view, recording, bound)


def _with_bindings(view: View, recording: Recording, bound: tree.Query) -> View:
    uses, catalog = (
        recording.uses(output.domain or output.type for output in bound.outputs),
        recording.environment.catalog,
    )
    types = tuple(
        oid for oid in uses.others if oid in pgdata.EXTENSION_OIDS or type_below(oid) or catalog.objects.get(oid)
    )
    return replace(
        view,
        bindings=recording.definition.bindings(),
        depends_on=tuple(map(TableId, uses.relations)),
        depends_on_columns=uses.columns,
        depends_on_types=types,
        depends_on_routines=tuple(oid for oid in uses.others if oid not in types),
    )


def _check_kind(query: Node) -> None:
    """Raise 0A000 for constructs that are not allowed in a view's query."""
    select = query["SelectStmt"]
    if select.get("intoClause"):
        raise QueryError("views must not contain SELECT INTO", "0A000")
    for item in select.get("withClause", {}).get("ctes", []):
        if "SelectStmt" not in item["CommonTableExpr"]["ctequery"]:
            raise QueryError("views must not contain data-modifying statements in WITH", "0A000")
