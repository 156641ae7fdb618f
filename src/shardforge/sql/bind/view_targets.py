"""INSERT, UPDATE and DELETE through views: the table below is changed, by the names that the view gives its columns.

A view can be written through when it shows rows of one table, or of another such view, one for one. Where a view has an
INSTEAD OF trigger for the statement, its own rows are changed, and the functions of the triggers do the rest.
Source: PostgreSQL 15, src/backend/rewrite/rewriteHandler.c (view_query_is_auto_updatable, rewriteTargetView).
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Any, Final

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.sql import pgdata
from shardforge.sql.bind.casts import coerce_boolean
from shardforge.sql.bind.dispatch import bind_in
from shardforge.sql.bind.scope import Node, RangeColumn, Scope, Visible
from shardforge.sql.bind.tree import Expression, RowTest
from shardforge.sql.catalog.descriptors import Column, Table, View
from shardforge.sql.catalog.rules import enabled
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.parse.statements import parse_query

NOT_STORED: Final = 0
"""The id, among a view's columns, of those that are no column of the table."""


@dataclass(frozen=True, slots=True)
class ChangeTarget:
    """What a statement changes: a stored table, or a view whose triggers do it, and the views through which that is
    named, the innermost first."""

    table: Table
    named: Table
    """The table with the columns, and under the name, that the statement uses; the ids are those of `table`."""
    alias: str
    views: tuple[View, ...] = ()
    triggered: View | None = None
    """The view that `table` stands for."""

    def note(self, scope: Scope, attnums: Iterable[int], right: str) -> None:
        """Note a right on columns of the table: for the statement on the outermost view, and for each view's owner on
        what it shows."""
        changed, needs = set(attnums), scope.shared.env.needs
        levels: list[tuple[Table | View, Table]] = [(self.table, self.table)]
        for view in self.views:
            levels.append((view, _renamed(view, levels[-1][1])))
        with ExitStack() as inside:
            for relation, named in reversed(levels):
                shown = [column for column in relation.columns if isinstance(relation, Table) or not column.dropped]
                for own, column in zip(shown, named.columns, strict=True):
                    if column.id in changed:
                        needs.column(relation.id, own.id, right)
                if isinstance(relation, View):
                    inside.enter_context(needs.in_view(relation))

    def shown(self, scope: Scope, row: Visible) -> Visible:
        """A row of the table as the statement sees it."""
        for view in self.views:
            row, _ = _through(scope, view, row)
        return row

    def conditions(self, scope: Scope, row: Visible) -> list[Expression]:
        """What the views ask of their rows."""
        found = []
        for view in self.views:
            row, condition = _through(scope, view, row)
            if condition is not None:
                found.append(condition)
        return found

    def check_options(self, scope: Scope, row: Visible) -> tuple[RowTest, ...]:
        """What a new row must fulfil for WITH CHECK OPTION; a CASCADED one is about the views below too."""
        checks: list[RowTest] = []
        below: list[RowTest] = []
        for view in self.views:
            row, condition = _through(scope, view, row)
            message = f'new row violates check option for view "{view.name}"'
            own = [] if condition is None else [RowTest(message, condition, "44000")]
            if view.check_option == "cascaded":
                checks = [*below, *own]
            elif view.check_option:
                checks += own
            below += own
        return tuple(checks)


def target_of(scope: Scope, found: Table | View, alias: str, verb: str) -> ChangeTarget:
    """The target that a relation is. Raises: 55000 for a view that shows no table's rows one for one."""
    views: list[View] = []
    relation: Any = found
    needs, right = scope.shared.env.needs, _RIGHTS[verb]
    needs.relation(found.id, right)
    stored = scope.shared.env.names is not None  # what carries it out is asked when it runs
    with ExitStack() as inside:
        while isinstance(relation, View) and not stored and not relation.fires_instead(_EVENTS[verb]):
            views.append(relation)
            relation = _below(scope, relation, verb)
            inside.enter_context(needs.in_view(views[-1]))
            needs.relation(relation.id, right)
    below = enabled(relation.rules, _EVENTS[verb], replica=False) if views else []
    if below:
        raise scope.shared.unsupported(f'{verb} through a view on "{relation.name}", which has rules for it')
    views.reverse()
    triggered = relation if isinstance(relation, View) else None
    if triggered is not None:
        relation = triggered.as_table()
    named = relation
    for view in views:
        named = _renamed(view, named)
    if views and verb != "DELETE" and not any(column.id for column in named.columns):
        raise refusal(views[-1], verb, "Views that have no updatable columns are not automatically updatable.")
    return ChangeTarget(relation, named, alias, tuple(views), triggered)


def _select(view: View) -> Node:
    select: Node = parse_query(view.query)["SelectStmt"]
    return select


def _below(scope: Scope, view: View, verb: str) -> Table | View:
    """The relation whose rows the view shows. Raises: 55000."""
    select = _select(view)
    reason = reason_against(select)
    relation = None
    if not reason:
        source = select["fromClause"][0]["RangeVar"]
        relation = scope.shared.catalog.relation(source.get("schemaname"), source["relname"], view.search_path)
        if not isinstance(relation, (Table, View)) or (isinstance(relation, Table) and relation.query is not None):
            reason = _ONE_RELATION
    if reason:
        raise refusal(view, verb, reason)
    assert isinstance(relation, (Table, View)), "checked"
    return relation


_EVENTS: Final = {"INSERT": "i", "UPDATE": "u", "DELETE": "d"}
_RIGHTS: Final = {"INSERT": "a", "UPDATE": "w", "DELETE": "d"}
_DOING: Final = {"INSERT": "insert into", "UPDATE": "update", "DELETE": "delete from"}
_HINT_WORD: Final = {"INSERT": "inserting into", "UPDATE": "updating", "DELETE": "deleting from"}
_ONE_RELATION: Final = "Views that do not select from a single table or view are not automatically updatable."


def refusal(view: View, verb: str, reason: str) -> QueryError:
    """The error for a view that cannot be written through."""
    return QueryError(
        f'cannot {_DOING[verb]} view "{view.name}"',
        "55000",
        detail=reason,
        hint=f"To enable {_HINT_WORD[verb]} the view, provide an INSTEAD OF {verb} trigger or an unconditional"
        f" ON {verb} DO INSTEAD rule.",
    )


_CLAUSES: Final = (
    ("distinctClause", "Views containing DISTINCT are not automatically updatable."),
    ("groupClause", "Views containing GROUP BY are not automatically updatable."),
    ("havingClause", "Views containing HAVING are not automatically updatable."),
    ("larg", "Views containing UNION, INTERSECT, or EXCEPT are not automatically updatable."),
    ("withClause", "Views containing WITH are not automatically updatable."),
    ("limitCount", "Views containing LIMIT or OFFSET are not automatically updatable."),
    ("limitOffset", "Views containing LIMIT or OFFSET are not automatically updatable."),
)


def reason_against(select: Node) -> str:
    """Why a view with this query cannot be written through; \'\' when it can."""
    for clause, reason in _CLAUSES:
        if clause in select:
            return reason
    kinds = {kind for item in select.get("targetList", []) for kind in _kinds_called(item)}
    for kind, reason in (
        ("a", "Views that return aggregate functions are not automatically updatable."),
        ("w", "Views that return window functions are not automatically updatable."),
        ("s", "Views that return set-returning functions are not automatically updatable."),
    ):
        if kind in kinds:
            return reason
    sources = select.get("fromClause", [])
    return "" if len(sources) == 1 and "RangeVar" in sources[0] else _ONE_RELATION


def _kinds_called(node: Any) -> set[str]:
    """The kinds of functions that an expression calls, subqueries left out: a aggregate, w window, s of sets."""
    if isinstance(node, list):
        return {kind for item in node for kind in _kinds_called(item)}
    if not isinstance(node, dict) or "SubLink" in node:
        return set()
    found = {kind for value in node.values() for kind in _kinds_called(value)}
    call = node.get("FuncCall")
    if call is not None:
        rows = pgdata.procs_named(call["funcname"][-1]["String"]["sval"])
        if "over" in call:
            found.add("w")
        elif rows:
            found.add("s" if rows[0].proretset else rows[0].prokind)
    return found


def is_updatable(catalog: CatalogSnapshot, view: View) -> bool:
    """Whether the view can be written through."""
    return any(updatable_columns(catalog, view))


def updatable_columns(catalog: CatalogSnapshot, view: View) -> list[int]:
    """For each column of the view that of the table below it, or 0; none where the view cannot be written through."""
    relation: Any = view
    views: list[View] = []
    while isinstance(relation, View):
        views.append(relation)
        select = _select(relation)
        if reason_against(select):
            return []
        source = select["fromClause"][0]["RangeVar"]
        relation = catalog.relation(source.get("schemaname"), source["relname"], relation.search_path)
    if not isinstance(relation, Table) or relation.query is not None:
        return []
    for each in reversed(views):
        relation = _renamed(each, relation)
    return [column.id for column in relation.columns]


# ---- names ---------------------------------------------------------------------------------------


def _source_names(select: Node, columns: list[str]) -> tuple[str, list[str]]:
    """(name of the relation, names of its columns) in the view's query."""
    source = select["fromClause"][0]["RangeVar"]
    alias = source.get("alias", {})
    given = [item["String"]["sval"] for item in alias.get("colnames", [])]
    return alias.get("aliasname", source["relname"]), [*given, *columns[len(given) :]]


def _plain_name(node: Node) -> str | None:
    """The column that an entry of the view's select list is, if it is nothing else."""
    fields = node["ResTarget"]["val"].get("ColumnRef", {}).get("fields", [])
    return fields[-1]["String"]["sval"] if fields and all("String" in field for field in fields) else None


def _renamed(view: View, below: Table) -> Table:
    """The table with the view's columns: those of the table under their ids, others under `NOT_STORED`."""
    select = _select(view)
    shown = [column for column in below.columns if not column.dropped and not column.hidden]
    _, names = _source_names(select, [column.name for column in shown])
    known = dict(zip(names, shown, strict=True))
    columns = []
    for column, item in zip(view.columns, select["targetList"], strict=True):
        source = known.get(_plain_name(item) or "")
        if source is None:
            source = Column(NOT_STORED, column.name, column.type_oid, column.typmod)
        columns.append(replace(source, name=column.name, default=column.default or source.default))
    return replace(below, name=view.name, columns=tuple(columns))


def _through(scope: Scope, view: View, row: Visible) -> tuple[Visible, Expression | None]:
    """A row below the view as the view shows it, and the view's condition over it."""
    select = _select(view)
    shown = [column for column in row.columns if not column.hidden]
    alias, names = _source_names(select, [column.name for column in shown])
    inner = [
        RangeColumn(name, c.type, c.typmod, row.item, c.table, c.attnum, source=c, right=c.right)
        for name, c in zip(names, shown, strict=True)
    ]
    shared = scope.shared
    namespace, path = scope.namespace, shared.env.search_path
    scope.namespace = [Visible(alias, inner, row.item)]
    shared.env.search_path = view.search_path or path
    shared.silent += 1
    try:
        with shared.env.needs.in_view(view):
            columns = []
            for column, item in zip(view.columns, select["targetList"], strict=True):
                plain = next((c for c in inner if c.name == _plain_name(item)), None)
                if plain is not None:
                    made = RangeColumn(column.name, plain.type, plain.typmod, row.item, plain.table, plain.attnum)
                    made.source = plain
                else:
                    bound = bind_in(scope, item["ResTarget"]["val"], "select")
                    made = RangeColumn(column.name, bound.type, bound.typmod, row.item, expression=bound)
                made.right = (view.id, column.id)
                columns.append(made)
            condition = None
            if "whereClause" in select:
                condition = coerce_boolean(scope, bind_in(scope, select["whereClause"], "where"), "WHERE", None)
    finally:
        scope.namespace, shared.env.search_path = namespace, path
        shared.silent -= 1
    return Visible(row.alias, columns, row.item), condition
