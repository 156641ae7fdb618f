"""Determines which views are updatable, and maps their columns to those of the underlying relation. PURE.

A view is updatable if its rows correspond one-to-one to the rows of a single table or of another updatable view.

Source: PostgreSQL 15, src/backend/rewrite/rewriteHandler.c (view_query_is_auto_updatable, relation_is_updatable).
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.sql import pgdata
from shardforge.sql.bind.definitions import definition_of, relation_of, select_of
from shardforge.sql.bind.known_columns import source_names
from shardforge.sql.bind.scope import Node
from shardforge.sql.catalog.bindings import Sort
from shardforge.sql.catalog.descriptors import Column, Table, View
from shardforge.sql.catalog.rules import Rule, enabled
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.typenames import domain_default

_VERB_PHRASES: Final = {"INSERT": "insert into", "UPDATE": "update", "DELETE": "delete from"}
_HINT_WORD: Final = {"INSERT": "inserting into", "UPDATE": "updating", "DELETE": "deleting from"}
_ONE_RELATION: Final = "Views that do not select from a single table or view are not automatically updatable."


def visible_columns(relation: Table | View) -> list[Column]:
    """The columns that `*` expands to."""
    return [column for column in relation.columns if not column.dropped and not column.hidden]


def relation_below(catalog: CatalogSnapshot, view: View) -> Table | View | None:
    """The relation whose rows correspond one-to-one to the view's, or None."""
    select = select_of(view)
    if reason_against(catalog, select):
        return None
    found = relation_of(catalog, select["fromClause"][0]["RangeVar"], view.search_path)
    return found if isinstance(found, View) or (isinstance(found, Table) and found.query is None) else None


def updatable_base(catalog: CatalogSnapshot, view: View, verb: str) -> Table | View:
    """The relation that a statement on the view changes. Raises: 55000."""
    below = relation_below(catalog, view)
    if below is None:
        raise refusal(view, verb, reason_against(catalog, select_of(view)) or _ONE_RELATION)
    if verb != "DELETE" and not sources(view, below):
        raise refusal(view, verb, "Views that have no updatable columns are not automatically updatable.")
    return below


def refusal(view: View, verb: str, reason: str) -> QueryError:
    """The error for a view that is not updatable."""
    return QueryError(
        f'cannot {_VERB_PHRASES[verb]} view "{view.name}"',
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


def reason_against(catalog: CatalogSnapshot, select: Node) -> str:
    """The reason why a view with this query is not updatable; '' when it is."""
    for clause, reason in _CLAUSES:
        if clause in select:
            return reason
    kinds = {kind for item in select.get("targetList", []) for kind in _kinds_called(catalog, item)}
    for kind, reason in (
        ("a", "Views that return aggregate functions are not automatically updatable."),
        ("w", "Views that return window functions are not automatically updatable."),
        ("s", "Views that return set-returning functions are not automatically updatable."),
    ):
        if kind in kinds:
            return reason
    sources = select.get("fromClause", [])
    return "" if len(sources) == 1 and "RangeVar" in sources[0] else _ONE_RELATION


def _kinds_called(catalog: CatalogSnapshot, node: Any) -> set[str]:
    """The kinds of functions called outside subqueries: 'a' aggregate, 'w' window, 's' set-returning."""
    if isinstance(node, list):
        return {kind for item in node for kind in _kinds_called(catalog, item)}
    if not isinstance(node, dict) or "SubLink" in node or "JsonArrayQueryConstructor" in node:
        return set()
    found = {kind for value in node.values() for kind in _kinds_called(catalog, value)}
    if (aggregate := node.get("JsonArrayAgg") or node.get("JsonObjectAgg")) is not None:
        found.add("w" if "over" in aggregate["constructor"] else "a")
    call = node.get("FuncCall")
    if call is not None:
        *schema, name = (part["String"]["sval"] for part in call["funcname"])
        rows = pgdata.procs_named(name) or (pgdata.newer_procs_named(name) if schema == ["pg_catalog"] else ())
        if definition_of(call).is_fixed:
            called = definition_of(call).overloads(Sort.FUNCTION, (*schema, name))
            own = (known.row for known in map(catalog.routines.get, called) if known is not None)
            rows = (*own, *filter(None, map(pgdata.proc_by_oid, called)))
        if "over" in call:
            found.add("w")
        elif rows:
            found.add("s" if rows[0].proretset else rows[0].prokind)
    return found


def writable_events(
    catalog: CatalogSnapshot, relation: Table | View, columns: Collection[str] | None = None, *, triggers: bool = False
) -> set[str]:
    """The events ('i' INSERT, 'u' UPDATE, 'd' DELETE) that a relation accepts directly, by rules or by `triggers`.

    If `columns` is given, at least one of them must be writable.
    """
    if isinstance(relation, Table):
        return set() if relation.query is not None else set("iud")
    events = {rule.event for rule in relation.rules if rule.replaces}
    events |= {event for event in "iud" if triggers and relation.fires_instead(event)}
    below = relation_below(catalog, relation)
    if below is None:
        return events
    plain = [source for name, source in sources(relation, below).items() if columns is None or name in columns]
    return events | (set("iud" if plain else "d") & writable_events(catalog, below, plain, triggers=triggers))


class Ruled(NamedTuple):
    """The rules that apply to a statement, their relation, and the views through which the statement reaches it."""

    relation: Table | View
    event: str
    rules: list[Rule]
    views: tuple[View, ...]
    """Ordered from the outermost view to the innermost."""


def changed_relations(catalog: CatalogSnapshot, named: Table | View, event: str) -> Iterator[Table | View]:
    """A statement's target, and each underlying relation to which the change is forwarded."""
    relation: Table | View | None = named
    while relation is not None:
        yield relation if isinstance(relation, Table) else with_domain_defaults(catalog, relation)
        if isinstance(relation, Table) or relation.fires_instead(event):
            return
        relation = relation_below(catalog, relation)


def rules_due(catalog: CatalogSnapshot, named: Table | View, node: Node, event: str, *, replica: bool) -> Ruled | None:
    """Find the first relation with rules still to be applied, from the target `named` down through its views.

    Returns None if there is no such relation. `node` is the target's RangeVar. Its key `ruled` lists the oids of
    relations whose rules were already applied. If it has the key `unruled`, as in COPY, no rules apply.
    """
    views: list[View] = []
    for relation in () if "unruled" in node else changed_relations(catalog, named, event):
        rules = [] if relation.id in node.get("ruled", ()) else enabled(relation.rules, event, replica=replica)
        if rules:
            return Ruled(relation, event, rules, tuple(views))
        if isinstance(relation, View):
            views.append(relation)
    return None


# ---- names ---------------------------------------------------------------------------------------


def columns_read(view: View, below: Table | View) -> list[Column]:
    """The columns of the underlying relation that a view's query references."""
    select, columns = select_of(view), visible_columns(below)
    alias, names = source_names(select, below)
    named: set[str] = set()
    stack: list[object] = [select]
    while stack:
        node = stack.pop()
        if isinstance(node, dict):
            fields = [one.get("String", {}).get("sval", "*") for one in node.get("ColumnRef", {}).get("fields", [])]
            if fields == [alias] or fields[-2:] == [alias, "*"]:
                return list(columns)
            if fields[-2:-1] in ([], [alias]):
                named.update(fields[-1:])
            stack += node.values()
        elif isinstance(node, list):
            stack += node
    return [column for name, column in zip(names, columns, strict=True) if name in named]


def plain_name(node: Node) -> str | None:
    """The column name of a select list entry that is a simple column reference, else None."""
    fields = node["ResTarget"]["val"].get("ColumnRef", {}).get("fields", [])
    return fields[-1]["String"]["sval"] if fields and all("String" in field for field in fields) else None


def sources(view: View, below: Table | View) -> dict[str, str]:
    """Map each view column that is a simple column reference to that column's name in the underlying relation."""
    select, own = select_of(view), [column.name for column in visible_columns(below)]
    known = dict(zip(source_names(select, below)[1], own, strict=True))
    pairs = zip(view.columns, map(plain_name, select.get("targetList", [])), strict=True)
    return {column.name: known[name] for column, name in pairs if name in known}


def names_below(views: Sequence[View], bottom: Table | View, names: Sequence[str], verb: str) -> list[str]:
    """Translate column names of the outermost view to those of `bottom`. `views` lists the outermost first.

    Raises: 0A000 for a computed view column, and 42601 if two names map to the same column.
    """
    requested_count = len(names)
    for view, below in zip(views, (*views[1:], bottom), strict=False):
        source_of = sources(view, below)
        if verb == "INSERT":
            names = [*names, *(c.name for c in view.columns if c.default is not None and c.name not in names)]
        for column in view.columns:
            if column.name in names and column.name not in source_of:
                raise QueryError(
                    f'cannot {_VERB_PHRASES[verb]} column "{column.name}" of view "{view.name}"',
                    "0A000",
                    detail="View columns that are not columns of their base relation are not updatable.",
                )
        by_source: dict[str, str] = {}
        for name in names:
            if by_source.setdefault(source_of[name], name) != name:
                raise QueryError(f'multiple assignments to same column "{source_of[name]}"', "42601")
        names = [source_of[name] for name in names]
    return list(names[:requested_count])


def with_domain_defaults(catalog: CatalogSnapshot, view: View) -> View:
    """Give each view column that is a simple column reference the default of its domain, if it has none of its own.

    As in PostgreSQL, that default overrides the table's.
    """
    given = {c.id: domain_default(c.domain, catalog) for c in view.columns if c.domain and c.default is None}
    if not any(given.values()):
        return view
    plain = {position for position, target in enumerate(select_of(view).get("targetList", []), 1) if plain_name(target)}
    return replace(
        view,
        columns=tuple(replace(c, default=given[c.id]) if c.id in plain & given.keys() else c for c in view.columns),
    )


def with_view_defaults(views: Sequence[View], bottom: Table | View) -> list[Column]:
    """The columns of `bottom`, each with the default of the outermost view that has one for it."""
    defaults: dict[str, str] = {}
    for view, below in zip(views, (*views[1:], bottom), strict=False):
        given = {column.name: column.default for column in view.columns if column.default is not None} | defaults
        defaults = {source: given[name] for name, source in sources(view, below).items() if name in given}
    return [replace(c, default=defaults[c.name]) if c.name in defaults else c for c in bottom.columns]
