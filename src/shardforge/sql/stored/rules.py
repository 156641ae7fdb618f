"""Applies rewrite rules to parse trees: combines a statement and a rule action into the statement to execute.

The rows that the original statement affects become a subquery with columns named `old.x` and `new.x`, and the action is
joined with it. An action therefore runs once for all rows, and behaves as under PostgreSQL's rewriter: the values of
`new` are recomputed at each use.

Source: PostgreSQL 15, src/backend/rewrite/rewriteHandler.c (rewriteRuleAction, rewriteTargetListIU).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import chain
from typing import Any, Final

from shardforge.errors import QueryError, unsupported
from shardforge.sql.bind.definitions import (
    BARE_SELECT,
    MARK,
    Definition,
    definition_of,
    relation_of,
    select_of,
    stored_expression,
)
from shardforge.sql.bind.dml.current_names import with_current_names
from shardforge.sql.bind.dml.revealed import BELOW
from shardforge.sql.bind.dml.view_columns import (
    Ruled,
    changed_relations,
    names_below,
    sources,
    visible_columns,
    with_view_defaults,
)
from shardforge.sql.bind.expressions.columns import selects_system_column
from shardforge.sql.bind.known_columns import source_names
from shardforge.sql.bind.names import column_name
from shardforge.sql.bind.tables import SYSTEM_COLUMNS, column_default
from shardforge.sql.catalog.descriptors import Column, Table, View
from shardforge.sql.catalog.rules import INSERT, Rule
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.parse import parse_type_name
from shardforge.sql.stored.constants import type_or_domain
from shardforge.sql.types.registry import STORED_COMPOSITE

Node = dict[str, Any]
ROWS: Final = "*RULE*"
"""The name of the subquery with the statement's rows."""
WHOLE: Final = "whole"
"""Marks a row built from all columns of `old` or `new`, so that a stored rule also includes columns added later."""
_ACTION: Final = "*ACTION*"
_SOURCE: Final = "*SOURCE*"
_SIDES: Final = ("old", "new")
_TRUNCATING_TYPES: Final = frozenset({1042, 1043, 1560, 1562})
"""char, varchar, bit and varbit. An explicit cast to these would truncate an overlong value instead of failing."""
_NOT_RETURNED: Final[Node] = {"RETURNING a column that is newer than the rule": {}}
"""A placeholder for a column that the rule's RETURNING lacks.

It is deliberately not a valid node. The binder rejects it as unsupported, and uses its key as the error's text.
"""
_NULL: Final[Node] = {"A_Const": {"isnull": True}}


def reference(*names: str) -> Node:
    """A column by its name."""
    return {"ColumnRef": {"fields": [{"String": {"sval": name}} for name in names]}}


def select(targets: list[Node], source: list[Node], conditions: Sequence[Node] = ()) -> Node:
    """A plain SELECT."""
    query: Node = {"targetList": targets, "limitOption": "LIMIT_OPTION_DEFAULT", "op": "SETOP_NONE"}
    if source:
        query["fromClause"] = source
    return _with_conditions(query, conditions)


def _with_conditions(node: Node, conditions: Sequence[Node]) -> Node:
    """The statement with more conditions in its WHERE."""
    parts = [*([node["whereClause"]] if "whereClause" in node else []), *conditions]
    if not parts:
        return node
    whole = parts[0] if len(parts) == 1 else {"BoolExpr": {"boolop": "AND_EXPR", "args": parts}}
    return {**node, "whereClause": whole}


def subquery(inner: Node, name: str, columns: Sequence[str] = (), *, lateral: bool = False) -> Node:
    """A SELECT in FROM."""
    alias: Node = {"aliasname": name}
    if columns:
        alias["colnames"] = [{"String": {"sval": column}} for column in columns]
    item: Node = {"subquery": {"SelectStmt": inner}, "alias": alias}
    return {"RangeSubselect": {**item, "lateral": True} if lateral else item}


def target(value: Node, name: str) -> Node:
    """An entry of a select list."""
    return {"ResTarget": {"name": name, "val": value}}


def typed(value: Node, column: Column) -> Node:
    """Cast a value to a column's type. A literal is still bound within the definition that it came from."""
    text = type_or_domain(column.type_oid, -1 if column.type_oid in _TRUNCATING_TYPES else column.typmod, column.domain)
    return {"TypeCast": {"arg": value, "typeName": parse_type_name(text), MARK: definition_of(*value.values())}}


def system_column(name: str) -> Column:
    """Describe a system column like a column of a table."""
    attnum, type_oid = SYSTEM_COLUMNS[name]
    return Column(attnum, name, type_oid)


# ---- the rows that a statement affects -----------------------------------------------------------


def _value(catalog: CatalogSnapshot, value: Node | None, relation: Table | View, column: Column) -> Node:
    """The value for a column. None and DEFAULT give the column's default, which is NULL for a generated column."""
    if value is not None and "SetToDefault" not in value:
        return typed(value, column)
    if column.identity and column.default is None:
        sequence = catalog.identity_sequence(relation.id, column.id)
        assert sequence is not None, "an identity column has a sequence"
        return typed({"NextValueExpr": {"seqid": int(sequence.id)}}, column)
    text = column_default(column, catalog)
    return typed(_NULL if text is None or column.generated is not None else stored_expression(text), column)


def _substituted(node: Any, alias: str, values: Mapping[str, Node]) -> Any:
    """Substitute `values` for the columns of the relation `alias` in an expression."""
    if isinstance(node, list):
        return [_substituted(item, alias, values) for item in node]
    if not isinstance(node, dict):
        return node
    names = [field.get("String", {}).get("sval") for field in node.get("ColumnRef", {}).get("fields", [])]
    if names and names[-1] in values and names[:-1] in ([], [alias]):
        return values[names[-1]]
    return {key: _substituted(value, alias, values) for key, value in node.items()}


class StatementRows:
    """The rows that an INSERT, UPDATE or DELETE affects, as expressions over the statement's own FROM list.

    `old` and `new` have the columns of the relation that has the rules. The statement may target it through views.
    """

    def __init__(self, catalog: CatalogSnapshot, ruled: Ruled, node: Node, width: Callable[[Node], int]) -> None:
        """`width` returns the number of columns of a SELECT."""
        self._catalog = catalog
        self.relation, self._views = ruled.relation, ruled.views
        self._named = ruled.views[0] if ruled.views else ruled.relation
        self.kind, self.node = next(iter(node.items()))
        self._uses_base_names = bool(self._views) or definition_of(self.node).has_bindings
        """Whether `old` must be read through the alias `BELOW`, which exposes the relation's current column names.

        A statement that goes through views, or that was stored before a rename, may use other names
        (`bind.dml.revealed`).
        """
        self.columns = [c for c in with_view_defaults(self._views, self.relation) if not c.dropped and not c.hidden]
        self._width = width
        self._alias = self.node["relation"].get("alias", {}).get("aliasname", self.node["relation"]["relname"])
        self.assigned = self._assignments() if self.kind == "UpdateStmt" else {}
        self.single = self.kind == "InsertStmt" and self._is_single()
        """Whether the statement inserts a single row of VALUES."""

    def range_var(self) -> Node:
        """The statement's target relation, as a FROM item against which `value` resolves."""
        given: Node = self.node["relation"]
        return {**given, "reveals": self.relation.id} if self._uses_base_names else given

    def rows(self, system: Sequence[str]) -> Node:
        """The SELECT that returns the affected rows, with these system columns.

        As in PostgreSQL, those of `new` are NULL in an INSERT, and equal those of `old` in an UPDATE.
        """
        if self.kind == "InsertStmt":
            query = self._insert_rows_query()
            nulls = [target(typed(_NULL, system_column(name)), f"new.{name}") for name in system]
            return {**query, "targetList": [*query["targetList"], *nulls]}
        sides = _SIDES if self.kind == "UpdateStmt" else _SIDES[:1]
        names = [*(column.name for column in self.columns), *system]
        targets = [target(self.value(side, name), f"{side}.{name}") for side in sides for name in names]
        return select(targets, self._from(self.range_var()), self._where())

    def asked(self) -> Node:
        """A SELECT of the statement's own expressions, which is bound to collect the privileges that they require."""
        if self.kind == "InsertStmt":
            return self.with_ctes(self._insert_rows_query())
        values = [target(value, name) for name, value in self.assigned.items()] or [target(_NULL, "one")]
        return self.with_ctes(select(values, self._from(self._written_var()), self._where()))

    def returning_query(self) -> Node | None:
        """A query for the statement's RETURNING list, if it has one."""
        if "returningClause" not in self.node:
            return None
        return self.with_ctes(select(self.node["returningClause"]["exprs"], self._from(self._written_var())))

    def _written_var(self) -> Node:
        return {**self.node["relation"], "written": True}

    def value(self, side: str, name: str) -> Node:
        """The column `name` of `old` or `new` (`side`), as an expression over the FROM list of an UPDATE or DELETE."""
        column = next((one for one in self.columns if one.virtual and one.name == name), None)
        if column is not None and side == "new":
            return self._computed(column, {c.name: self.value(side, c.name) for c in self.columns if not c.virtual})
        if side == "new" and name in self.assigned:
            return self.assigned[name]
        return reference(BELOW if self._uses_base_names else self._alias, name)

    def writable(self) -> dict[str, str]:
        """The columns that an INSERT can set, keyed by the names that the statement uses for them."""
        names = {column.name: column.name for column in self.columns if column.generated is None}
        for view, below in self._views_innermost_first():
            by_source = {source: name for name, source in sources(view, below).items()}
            names = {by_source[name]: base_name for name, base_name in names.items() if name in by_source}
        return names

    def _views_innermost_first(self) -> Iterator[tuple[View, Table | View]]:
        """The views, each with the relation below it, innermost first."""
        return zip(self._views[::-1], (self.relation, *self._views[::-1]), strict=False)

    @property
    def has_conditions(self) -> bool:
        """Whether the statement, or a view that it goes through, restricts the affected rows."""
        in_views = any("whereClause" in select_of(view) for view in self._views)
        return in_views or any(clause in self.node for clause in ("whereClause", "fromClause", "usingClause"))

    def with_ctes(self, statement: Node) -> Node:
        """Add this statement's WITH queries to another statement."""
        with_clause = self.node.get("withClause")
        if with_clause is None:
            return statement
        others = statement.get("withClause", {}).get("ctes", [])
        return {**statement, "withClause": {**with_clause, "ctes": [*with_clause["ctes"], *others]}}

    def _from(self, relation: Node) -> list[Node]:
        others: list[Node] = self.node.get("fromClause", self.node.get("usingClause", []))
        return [{"RangeVar": relation}, *others]

    def _where(self) -> list[Node]:
        return [self.node["whereClause"]] if "whereClause" in self.node else []

    def returned(self, wanted: list[Node], action: Node) -> list[Node]:
        """Rewrite the statement's RETURNING list `wanted` so that a rule's `action` can return it.

        The action's own RETURNING list supplies the value of each of the relation's columns.
        """
        action_values = [item["ResTarget"]["val"] for item in action["returningClause"]["exprs"]]
        pairs = zip(definition_of(action).columns(self.relation), action_values, strict=False)
        by_number = {column.id: value for (_, column), value in pairs if column is not None}
        row = [by_number.get(column.id, _NOT_RETURNED) for column in self.columns]
        for view, below in self._views_innermost_first():
            query = select_of(view)
            alias, names = source_names(query, below)
            known = dict(zip(names, row, strict=True))
            row = [_substituted(entry["ResTarget"]["val"], alias, known) for entry in query["targetList"]]
        values = {
            name: one for name, one in zip(definition_of(self.node).names_of(self._named), row, strict=True) if name
        }
        found: list[Node] = []
        for item in wanted:
            value = item["ResTarget"]["val"]
            fields = value.get("ColumnRef", {}).get("fields", [{}])
            if "A_Star" in fields[-1] and (len(fields) == 1 or fields[0]["String"]["sval"] == self._alias):
                found += [target(one, name) for name, one in values.items()]
            else:
                found.append(
                    target(_substituted(value, self._alias, values), item["ResTarget"].get("name", column_name(value)))
                )
        return found

    # ---- UPDATE ----------------------------------------------------------------------------------

    def _assignments(self) -> dict[str, Node]:
        entries = [item["ResTarget"] for item in self.node["targetList"]]
        if any("indirection" in entry for entry in entries):
            raise unsupported("assigning to a part of a column where the table has rules")
        columns = self._written([entry["name"] for entry in entries])
        values = [_value(self._catalog, _part(e["val"]), self._named, c) for e, c in zip(entries, columns, strict=True)]
        return dict(zip(self._base_names(columns, "UPDATE"), values, strict=True))

    def _written(self, names: Sequence[str]) -> list[Column]:
        """Resolve column names of the statement's target relation. Raises: 42703."""
        by_name = {column.name: column for column in visible_columns(self._named)}
        for name in names:
            if name not in by_name:
                raise QueryError(f'column "{name}" of relation "{self._named.name}" does not exist', "42703")
        return [by_name[name] for name in names]

    def _base_names(self, columns: Sequence[Column], verb: str) -> list[str]:
        return names_below(self._views, self.relation, [column.name for column in columns], verb)

    # ---- INSERT ----------------------------------------------------------------------------------

    def _values(self) -> list[list[Node]] | None:
        """The rows of VALUES, or None if the source is another kind of query."""
        source = self.node.get("selectStmt", {}).get("SelectStmt")
        if source is None:
            return [[]]
        plain = source.keys() <= BARE_SELECT | {"valuesLists"}
        if not plain or "valuesLists" not in source:
            return None
        return [item["List"]["items"] for item in source["valuesLists"]]

    def _is_single(self) -> bool:
        lists = self._values()
        return lists is not None and len(lists) == 1

    def _insert_columns(self, count: int) -> list[str]:
        """The columns of `new` that receive `count` values."""
        found = self._written([item["ResTarget"]["name"] for item in self.node.get("cols", [])])
        found = found or visible_columns(self._named)[:count]
        if len(found) < count:
            raise QueryError("INSERT has more expressions than target columns", "42601")
        if len(found) > count:
            raise QueryError("INSERT has more target columns than expressions", "42601")
        return self._base_names(found, "INSERT")

    def _insert_rows_query(self) -> Node:
        names = [f"new.{column.name}" for column in self.columns]
        lists = self._values()
        if lists is None:
            source = self.node["selectStmt"]["SelectStmt"]
            given = self._insert_columns(self._width(source))
            values = {name: reference(_SOURCE, name) for name in given}
            inner = subquery(source, _SOURCE, given)
            return select([target(value, name) for name, value in zip(names, self._row(values), strict=True)], [inner])
        if any(len(items) != len(lists[0]) for items in lists):
            raise QueryError("VALUES lists must all be the same length", "42601")
        given = self._insert_columns(len(lists[0])) if lists[0] else []
        rows = [self._row(dict(zip(given, items, strict=True))) for items in lists]
        if len(rows) == 1:
            return select([target(value, name) for name, value in zip(names, rows[0], strict=True)], [])
        listed: Node = {"valuesLists": [{"List": {"items": row}} for row in rows]}
        listed |= {"limitOption": "LIMIT_OPTION_DEFAULT", "op": "SETOP_NONE"}
        star: Node = {"ResTarget": {"val": {"ColumnRef": {"fields": [{"A_Star": {}}]}}}}
        return select([star], [subquery(listed, _SOURCE, names)])

    def _row(self, values: dict[str, Node]) -> list[Node]:
        row = {c.name: _value(self._catalog, values.get(c.name), self.relation, c) for c in self.columns}
        return [self._computed(column, row) if column.virtual else row[column.name] for column in self.columns]

    def _computed(self, column: Column, row: Mapping[str, Node]) -> Node:
        """A virtual column of `new`, computed from the values of the other columns."""
        assert column.generated is not None, "it is virtual"
        return typed(_substituted(stored_expression(column.generated), "", row), column)


def _part(value: Node) -> Node:
    """The value of one SET item, including one column of `(a, b) = ...`."""
    multiple = value.get("MultiAssignRef")
    if multiple is None:
        return value
    position, count, source = multiple["colno"], multiple["ncolumns"], multiple["source"]
    if "RowExpr" in source:
        item: Node = source["RowExpr"]["args"][position - 1]
        return item
    if "SubLink" not in source:
        raise unsupported("assigning a row to several columns where the table has rules")
    names = [f"column{number}" for number in range(1, count + 1)]
    inner = subquery(source["SubLink"]["subselect"]["SelectStmt"], _SOURCE, names)
    one = select([target(reference(_SOURCE, names[position - 1]), names[position - 1])], [inner])
    return {"SubLink": {"subLinkType": "EXPR_SUBLINK", "subselect": {"SelectStmt": one}}}


# ---- rule conditions and actions -----------------------------------------------------------------


def replaced(
    node: Any,
    definition: Definition,
    relation: Table | View,
    value: Callable[[str, str], Node],
    sides: Sequence[str] = _SIDES,
) -> Any:
    """Replace the columns of `old` and `new` in a tree by `value(side, column)`.

    Subtrees without such columns keep their identity. Raises: 42703, or 42P17 if the event lacks that side.
    """
    names = [column.name for column in visible_columns(relation)]

    def column_of(side: str, name: str) -> Node:
        column = definition.column(relation, name)
        if column is None and name in SYSTEM_COLUMNS and isinstance(relation, Table):
            return value(side, name)
        if column is None:
            raise QueryError(f"column {side}.{name} does not exist", "42703")
        return value(side, column.name)

    def side_of(item: Any) -> tuple[str, list[Node]] | None:
        fields = item.get("ColumnRef", {}).get("fields", []) if isinstance(item, dict) else []
        side = fields[0].get("String", {}).get("sval", "") if fields else ""
        if side not in _SIDES or len(fields) < 2:
            return None
        if side not in sides:
            event = "INSERT" if "new" in sides else "DELETE"
            raise QueryError(f"ON {event} rule cannot use {side.upper()}", "42P17")
        return side, fields[1:]

    def whole_row(side: str) -> Node:
        row = {"RowExpr": {"args": [value(side, name) for name in names], "row_format": "COERCE_EXPLICIT_CALL"}}
        return {"TypeCast": {"arg": row, "typeName": row_type_name(relation), WHOLE: side}}

    def expanded(items: list[Any]) -> list[Any]:
        return _reuse_if_same(items, [one for each in items for one in expand_star(each)])

    def visit_child(kind: str, key: str, inner: Any) -> Any:
        """Visit a child. `new.*` expands to columns in select lists, VALUES and ROW, and is the whole row elsewhere."""
        if key in ("targetList", "exprs") or (kind, key) in (("RowExpr", "args"), ("valuesLists", "items")):
            return expanded(inner)
        return visit(inner, kind if key == "List" else key)

    def expand_star(item: Any) -> list[Any]:
        """An entry of a list, or the entries that `new.*` expands to."""
        inner = item["ResTarget"].get("val") if isinstance(item, dict) and "ResTarget" in item else item
        found = side_of(inner)
        if found is None or "A_Star" not in found[1][0]:
            return [visit(item)]
        values = [column_of(found[0], name) for name, _ in definition.columns(relation)]
        return values if inner is item else [{"ResTarget": {"val": one}} for one in values]

    def visit(item: Any, kind: str = "") -> Any:
        if isinstance(item, list):
            return _reuse_if_same(item, [visit(each, kind) for each in item])
        if not isinstance(item, dict):
            return item
        found = side_of(item)
        if found is not None:
            side, (first, *rest) = found
            if "A_Star" in first:
                return whole_row(side)
            column = column_of(side, first["String"]["sval"])
            return {"A_Indirection": {"arg": column, "indirection": rest, MARK: definition}} if rest else column
        match item.get("A_Indirection"):  # such as `(old).ctid`, in which DDL has made `old` a cast of `old.*`
            case {"arg": row, "indirection": [{"String": {"sval": name}}]} if isinstance(relation, Table):
                found = side_of(row.get("TypeCast", {}).get("arg", row))
                if found is not None and "A_Star" in found[1][0] and selects_system_column(definition, name):
                    return column_of(found[0], name)
        changed = {key: visit_child(kind, key, inner) for key, inner in item.items()}
        return item if all(changed[key] is item[key] for key in item) else changed

    return visit(node)


def _reuse_if_same(old: list[Any], new: list[Any]) -> list[Any]:
    return old if len(new) == len(old) and all(a is b for a, b in zip(new, old, strict=True)) else new


def row_type_name(relation: Table | View) -> Node:
    """The name of a relation's row type, spelled by oid so that it survives a rename."""
    return parse_type_name(f"{STORED_COMPOSITE}{relation.type_oid}")


def all_of(row: str) -> Node:
    """Return the parse tree of `row.*`, such as `old.*` or `new.*`."""
    return {"ColumnRef": {"fields": [{"String": {"sval": row}}, {"A_Star": {}}]}}


def of_rows(side: str, name: str) -> Node:
    """A column of `old` or `new` in the subquery `ROWS`."""
    return reference(ROWS, f"{side}.{name}")


def with_sides(node: Any) -> Any:
    """Convert the columns of `ROWS` in a tree back to `old.x` and `new.x`."""
    if isinstance(node, list):
        return [with_sides(item) for item in node]
    if not isinstance(node, dict):
        return node
    fields = node.get("ColumnRef", {}).get("fields", [])
    if len(fields) == 2 and fields[0].get("String", {}).get("sval") == ROWS:
        return reference(*fields[1]["String"]["sval"].split(".", 1))
    if WHOLE in node.get("TypeCast", ()):
        return all_of(node["TypeCast"][WHOLE])
    return {key: with_sides(value) for key, value in node.items()}


def names_rows(node: Any) -> bool:
    """Whether a tree references a column of `ROWS`."""
    if isinstance(node, list):
        return any(map(names_rows, node))
    if not isinstance(node, dict):
        return False
    fields = node.get("ColumnRef", {}).get("fields", [])
    return (bool(fields) and fields[0].get("String", {}).get("sval") == ROWS) or any(map(names_rows, node.values()))


def with_typed_values(catalog: CatalogSnapshot, path: Sequence[str], action: Node) -> Node:
    """Make the VALUES of a multi-row INSERT usable as a subquery, by adding casts and expanding DEFAULT."""
    node = with_current_names(catalog, path, action.get("InsertStmt", {}))
    inner = node.get("selectStmt", {}).get("SelectStmt", {})
    if len(inner.get("valuesLists", ())) < 2 or "cols" not in node:
        return action
    named = relation_of(catalog, node["relation"], path)
    entries = [item["ResTarget"] for item in node["cols"]]
    rows = [item["List"]["items"] for item in inner["valuesLists"]]
    if not isinstance(named, Table | View) or any(len(row) != len(entries) for row in rows):
        return action  # the binder reports the error
    known = {column.name for column in visible_columns(named)}
    if any("indirection" in entry or entry["name"] not in known for entry in entries):
        return action
    *above, bottom = changed_relations(catalog, named, INSERT)
    views = [view for view in above if isinstance(view, View)]
    columns = {column.name: column for column in with_view_defaults(views, bottom)}
    names = names_below(views, bottom, [entry["name"] for entry in entries], "INSERT")
    kept = [place for place in range(len(entries)) if any("SetToDefault" not in row[place] for row in rows)] or [0]
    lists = [[_value(catalog, row[place], bottom, columns[names[place]]) for place in kept] for row in rows]
    values = {**inner, "valuesLists": [{"List": {"items": row}} for row in lists]}
    return {"InsertStmt": {**node, "cols": [node["cols"][p] for p in kept], "selectStmt": {"SelectStmt": values}}}


def _lateral(item: Node) -> Node:
    """Mark the subqueries of a FROM item LATERAL if they use `old` or `new`."""
    if "JoinExpr" in item:
        join = item["JoinExpr"]
        sides = {side: _lateral(join[side]) for side in ("larg", "rarg")}
        return item if all(sides[side] is join[side] for side in sides) else {"JoinExpr": {**join, **sides}}
    if "RangeSubselect" in item and names_rows(item):
        return {"RangeSubselect": {**item["RangeSubselect"], "lateral": True}}
    return item


def joined(action: Node, rows: Node | None, conditions: Sequence[Node] = ()) -> Node:
    """Join a rule's action with the query `rows`, filtered by the conditions. Without `rows`, the action runs once."""
    ((kind, node),) = action.items()
    source = [] if rows is None else [{"RangeSubselect": {**subquery(rows, ROWS)["RangeSubselect"], "qualified": True}}]
    if kind == "NotifyStmt" or (not source and not conditions):
        return action
    if kind != "InsertStmt":
        clause = "usingClause" if kind == "DeleteStmt" else "fromClause"
        return {kind: _with_conditions({**node, clause: [*source, *map(_lateral, node.get(clause, []))]}, conditions)}
    if "selectStmt" not in node:  # DEFAULT VALUES
        return {kind: {**node, "cols": [], "selectStmt": {"SelectStmt": select([], source, conditions)}}}
    inner = node["selectStmt"]["SelectStmt"]
    lists = inner.get("valuesLists", [])
    if "cols" in node and len(lists) == 1 and inner.keys() <= BARE_SELECT | {"valuesLists"}:
        pairs = list(zip(node["cols"], lists[0]["List"]["items"], strict=False))
        given = [(column, value) for column, value in pairs if "SetToDefault" not in value]
        query = select([{"ResTarget": {"val": value}} for _, value in given], source, conditions)
        return {kind: {**node, "cols": [column for column, _ in given], "selectStmt": {"SelectStmt": query}}}
    star: Node = {"ResTarget": {"val": {"ColumnRef": {"fields": [{"String": {"sval": _ACTION}}, {"A_Star": {}}]}}}}
    query = select([star], [*source, subquery(inner, _ACTION, lateral=True)], conditions)
    return {kind: {**node, "selectStmt": {"SelectStmt": query}}}


def with_names(action: Node) -> Node:
    """Give a SELECT's columns explicit names, so that `replaced` does not change them."""
    ((kind, node),) = action.items()
    if kind != "SelectStmt":
        return action
    items = [item["ResTarget"] for item in node.get("targetList", [])]
    return {
        kind: {
            **node,
            "targetList": [target(item["val"], item.get("name", column_name(item["val"]))) for item in items],
        }
    }


def without_rules(node: Node, relation: Table | View) -> Node:
    """Mark a statement to show that this relation's rules have been applied."""
    ((kind, inner),) = node.items()
    named = inner["relation"]
    return {kind: {**inner, "relation": {**named, "ruled": (*named.get("ruled", ()), relation.id)}}}


# ---- finding rules -------------------------------------------------------------------------------


def ruled(catalog: CatalogSnapshot) -> Iterator[tuple[Table | View, Rule]]:
    """Every user-defined rule, with its relation."""
    relations: Iterable[Table | View] = chain(catalog.tables(), catalog.views())
    for relation in relations:
        for rule in relation.rules:
            yield relation, rule
