"""Binds WITH clauses, including recursive and data-modifying queries.

Source: PostgreSQL 15, src/backend/parser/parse_cte.c.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from shardforge.sql.bind.definitions import definition_of, marked
from shardforge.sql.bind.expressions.casts import choose_common_type, type_name
from shardforge.sql.bind.query.search_clause import rewrite_search_cycle
from shardforge.sql.bind.query.select import bind_query, bind_simple
from shardforge.sql.bind.query.set_operations import Branch
from shardforge.sql.bind.query.sorting import require_equality
from shardforge.sql.bind.scope import CteEntry, Node, Scope
from shardforge.sql.bind.tree import (
    Change,
    ColumnRef,
    Cte,
    Expression,
    OutputColumn,
    Query,
    Relation,
    With,
)

_DML_STATEMENTS = ("InsertStmt", "UpdateStmt", "DeleteStmt", "MergeStmt")


def wrap_with(entries: list[CteEntry], body: Relation) -> Relation:
    """Wrap `body` in the WITH queries that must run: the referenced ones and the data-modifying ones."""
    ctes = tuple(
        entry.cte for entry in entries if entry.cte is not None and (entry.used or isinstance(entry.cte.query, Change))
    )
    return With(ctes, body) if ctes else body


def bind_with(scope: Scope, node: Node) -> list[CteEntry]:
    """Bind the WITH queries, and return them in dependency order."""
    items = [item["CommonTableExpr"] for item in node["ctes"]]
    recursive = bool(node.get("recursive"))
    seen: set[str] = set()
    for item in items:
        if item["ctename"] in seen:
            raise scope.shared.error(
                f'WITH query name "{item["ctename"]}" specified more than once',
                "42712",
                item.get("location", 0),
            )
        seen.add(item["ctename"])
    entries: list[CteEntry] = []
    for item in _in_dependency_order(scope, items) if recursive else items:
        with scope.shared.within(item):
            entry = _bind_cte(scope, item, recursive, entries)
        scope.ctes[item["ctename"]] = entry
        entries.append(entry)
    return entries


def _in_dependency_order(scope: Scope, items: list[Node]) -> list[Node]:
    """Sort the queries of a WITH RECURSIVE topologically, since they can have forward references."""
    dependencies = {
        item["ctename"]: {
            other["ctename"] for other in items if other is not item and _mentions(item["ctequery"], other["ctename"])
        }
        for item in items
    }
    ordered: list[Node] = []
    while dependencies:
        ready = next((item for item in items if dependencies.get(item["ctename"]) == set()), None)
        if ready is None:
            at = next(item for item in items if item["ctename"] in dependencies).get("location", 0)
            raise scope.shared.error("mutual recursion between WITH items is not implemented", "0A000", at)
        ordered.append(ready)
        del dependencies[ready["ctename"]]
        for needed in dependencies.values():
            needed.discard(ready["ctename"])
    return ordered


def _bind_cte(scope: Scope, node: Node, recursive: bool, before: list[CteEntry]) -> CteEntry:
    """Bind one WITH query. Nested WITH queries that both terms of a recursion share are appended to `before`."""
    name = node["ctename"]
    location = node.get("location", 0)
    if "search_clause" in node or "cycle_clause" in node:
        node = rewrite_search_cycle(node, lambda message, sqlstate: scope.shared.error(message, sqlstate, location))
        marked(node["ctequery"]["SelectStmt"], definition_of(node))
    entry = CteEntry(scope.shared.new_cte(), name, definition_of(node))
    query = node["ctequery"]
    kind = next(iter(query))
    if kind in _DML_STATEMENTS:
        if recursive and _mentions(query, name):
            message = f'recursive query "{name}" must not contain data-modifying statements'
            raise scope.shared.error(message, "42P19", location)
        return _bind_change(scope, node, entry, kind)
    select = query["SelectStmt"]
    if recursive and _mentions(select, name):
        return _bind_recursive(scope, node, entry, select, before)
    bound = bind_query(Scope(scope.shared, scope), select)
    _describe(scope, node, entry, bound.outputs)
    entry.cte = Cte(
        entry.number,
        name,
        bound.root,
        entry.columns,
        types=tuple(t for t, _ in entry.types),
        materialized=node.get("ctematerialized", "CTEMaterializeDefault") == "CTEMaterializeAlways",
    )
    return entry


def _describe(scope: Scope, node: Node, entry: CteEntry, outputs: tuple[OutputColumn, ...]) -> None:
    names = [o.name for o in outputs]
    given = [item["String"].get("sval", "") for item in node.get("aliascolnames", [])]
    if len(given) > len(names):
        raise scope.shared.error(
            f'WITH query "{entry.label}" has {len(names)} columns available but {len(given)} columns specified',
            "42P10",
            node.get("location", 0),
        )
    entry.names = (*given, *names[len(given) :])
    entry.types = tuple((o.type, o.typmod) for o in outputs)
    entry.columns = tuple(o.column for o in outputs)
    for position, output in enumerate(outputs):
        shape = scope.shared.shapes.get(output.column)
        if shape is not None:
            entry.shapes[position] = shape


def _bind_change(scope: Scope, node: Node, entry: CteEntry, kind: str) -> CteEntry:
    from shardforge.sql.bind.statements import bind_change

    if scope.depth:
        raise scope.shared.error(
            "WITH clause containing a data-modifying statement must be at the top level",
            "0A000",
            node.get("location", 0),
        )
    bound = bind_change(Scope(scope.shared, scope), kind, node["ctequery"][kind])
    outputs = bound.returning
    entry.returns = outputs is not None
    _describe(scope, node, entry, outputs or ())
    entry.cte = Cte(entry.number, entry.label, bound, entry.columns, types=tuple(t for t, _ in entry.types))
    return entry


# ---------------------------------------------------------------- recursion


def _mentions(node: Any, name: str) -> bool:
    """Whether a FROM item in `node` references the enclosing WITH query `name`."""
    return any(_references(node, name))


def _references(node: Any, name: str, within: str = "") -> Iterator[tuple[Node, str]]:
    """Yield each reference to the enclosing WITH query `name`, with a second value, `within`.

    `within` names the surrounding construct that forbids a recursive reference, such as "a subquery", or is "".
    """
    if isinstance(node, list):
        for item in node:
            yield from _references(item, name, within)
    if not isinstance(node, dict):
        return
    if "withClause" in node:
        inner_ctes = [item["CommonTableExpr"] for item in node["withClause"]["ctes"]]
        at = next((n for n, item in enumerate(inner_ctes) if item["ctename"] == name), None)
        # An inner WITH query shadows the name. Without RECURSIVE, it does so only after its own body.
        if at is not None:
            outside = [] if node["withClause"].get("recursive") else inner_ctes[: at + 1]
            yield from _references([item["ctequery"] for item in outside], name, within)
            return
    var = node.get("RangeVar")
    if var is not None and var.get("relname") == name and "schemaname" not in var:
        yield var, within
    for key, value in node.items():
        yield from _references(value, name, within or _needs_all_rows(node, key))


def _needs_all_rows(node: Node, key: str) -> str:
    """The construct, if any, whose result would be wrong if this input arrived one iteration at a time."""
    if key == "subselect":
        return "a subquery"
    if key not in ("larg", "rarg"):
        return ""
    if node.get("jointype") in ("JOIN_FULL", "JOIN_RIGHT" if key == "larg" else "JOIN_LEFT"):
        return "an outer join"
    if node.get("op") == "SETOP_EXCEPT" and (key == "rarg" or node.get("all")):
        return "EXCEPT"
    return "INTERSECT" if node.get("op") == "SETOP_INTERSECT" and node.get("all") else ""


def _bind_recursive(scope: Scope, node: Node, entry: CteEntry, select: Node, before: list[CteEntry]) -> CteEntry:
    name = entry.label
    location = node.get("location", 0)
    shared = scope.shared
    if select.get("op") != "SETOP_UNION":
        raise shared.error(
            f'recursive query "{name}" does not have the form non-recursive-term UNION [ALL] recursive-term',
            "42P19",
            location,
        )
    for clause, word in (
        ("sortClause", "ORDER BY"),
        ("limitOffset", "OFFSET"),
        ("limitCount", "LIMIT"),
        ("lockingClause", "FOR UPDATE/SHARE"),
    ):
        if clause in select:
            raise shared.error(f"{word} in a recursive query is not implemented", "0A000")
    for reference, within in _references(select["rarg"], name):
        if within:
            message = f'recursive reference to query "{name}" must not appear within {within}'
            raise shared.error(message, "42P19", reference.get("location", 0))
    level = Scope(shared, scope)
    level.ctes[name] = entry
    if "withClause" in select:
        entry.problem = f'recursive reference to query "{name}" must not appear within a subquery'
        before += bind_with(level, select["withClause"])
    entry.problem = f'recursive reference to query "{name}" must not appear within its non-recursive term'
    base = bind_query(Scope(shared, level), select["larg"])
    entry.problem = ""
    _describe(scope, node, entry, base.outputs)
    step = _bind_step(level, entry, select["rarg"], base)
    for output in () if select.get("all") or shared.is_stored else base.outputs:
        require_equality(scope, output.type, None)
    if entry.recursive_uses == 0:
        raise shared.error(
            f'recursive reference to query "{name}" must appear within its recursive term',
            "42P19",
            location,
        )
    entry.cte = Cte(
        entry.number,
        name,
        base.root,
        entry.columns,
        (base.root, step.root, bool(select.get("all"))),
        tuple(t for t, _ in entry.types),
        tuple(o.column for o in step.outputs),
    )
    entry.used = False
    return entry


def _bind_step(scope: Scope, entry: CteEntry, node: Node, base: Query) -> Query:
    """Bind the recursive term, and coerce its columns to the types of the non-recursive term."""
    shared = scope.shared
    if node.get("op", "SETOP_NONE") != "SETOP_NONE" or "withClause" in node:
        branch = Branch(None, bind_query(Scope(shared, scope), node))
    else:
        child = Scope(shared, scope)
        child.resolve_unknowns = False
        select = bind_simple(child, node)
        if select.grouped and child.aggregates:
            raise shared.error("aggregate functions are not allowed in a recursive query's recursive term", "42P19")
        branch = Branch(select, None)
    expressions = branch.expressions()
    if len(expressions) != len(base.outputs):
        raise shared.error("each UNION query must have the same number of columns", "42601")
    for offset, (expression, output) in enumerate(zip(expressions, base.outputs, strict=True)):
        _check_type(scope, entry, offset, expression, output)
        branch.coerce(scope, offset, output.type, "UNION")
    relation, columns = branch.finish(scope)
    outputs = tuple(
        OutputColumn(column, o.name, o.type, o.typmod) for column, o in zip(columns, base.outputs, strict=True)
    )
    return Query(relation, outputs)


def _check_type(scope: Scope, entry: CteEntry, offset: int, step: Expression, base: OutputColumn) -> None:
    found = choose_common_type(scope, [ColumnRef(base.column, base.type), step], "UNION", ())
    wider = step.typmod if step.type == base.type else base.typmod
    if found != base.type or (base.typmod >= 0 and wider != base.typmod):
        raise scope.shared.error(
            f'recursive query "{entry.label}" column {offset + 1} has type '
            f"{type_name(scope, base.type, base.typmod)} in non-recursive term but type "
            f"{type_name(scope, found, -1)} overall",
            "42804",
            hint="Cast the output of the non-recursive term to the correct type.",
        )
