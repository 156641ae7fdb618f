"""CREATE, ALTER and DROP RULE.

A rule is kept as text whose names are resolved, but for `old` and `new`. When something that it names is renamed, the
text is written again (`RenamedRules`).
Source: PostgreSQL 15, src/backend/rewrite/rewriteDefine.c, src/backend/parser/parse_utilcmd.c (transformRuleStmt).
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from shardforge.errors import QueryError, unsupported
from shardforge.sql.bind import BindEnvironment, NameUses, bind_statement
from shardforge.sql.bind.dml.view_columns import shown_columns
from shardforge.sql.bind.tree import BoundStatement
from shardforge.sql.catalog.descriptors import Table, View
from shardforge.sql.catalog.relations import VirtualTable
from shardforge.sql.catalog.rules import DELETE, INSERT, UPDATE, Rule
from shardforge.sql.ddl import expressions
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.drop.reverse_index import Mentions
from shardforge.sql.ddl.names import checked_name, find, missing, split_name, strings, system_catalog
from shardforge.sql.ddl.views.query import NameResolver
from shardforge.sql.ddl.views.query_uses import routines_used, types_used
from shardforge.sql.parse import deparse_expression, deparse_statement, parse_expression
from shardforge.sql.parse.statements import parse_query
from shardforge.sql.stored.rules import (
    ROWS,
    WHOLE,
    all_of,
    joined,
    of_rows,
    reference,
    replaced,
    row_type_name,
    select,
    subquery,
    target,
    typed,
    with_sides,
    with_typed_values,
)
from shardforge.sql.types.registry import format_type

Relation = Table | View
_OF_VIEW: Final = "_RETURN"
"""The rule by which the catalog shows the query of a view."""
_EVENTS: Final = {"CMD_INSERT": INSERT, "CMD_UPDATE": UPDATE, "CMD_DELETE": DELETE}
_SIDES: Final = {INSERT: ("new",), UPDATE: ("old", "new"), DELETE: ("old",)}
_NULL: Final[Node] = {"A_Const": {"isnull": True}}
ENABLED: Final = {
    "AT_EnableRule": "O",
    "AT_DisableRule": "D",
    "AT_EnableReplicaRule": "R",
    "AT_EnableAlwaysRule": "A",
}


def _relation(ddl: Ddl, node: Node) -> Relation:
    found = find(ddl, node)
    if found is None:
        raise missing(ddl, node)
    if isinstance(found, VirtualTable):
        raise system_catalog(found)
    if isinstance(found, Table) and found.query is not None:
        raise QueryError("rules on materialized views are not supported", "0A000")
    if not isinstance(found, Table | View):
        raise QueryError(f'relation "{found.name}" cannot have rules', "42809")
    return found


async def create_rule(ddl: Ddl, node: Node) -> str:
    """CREATE [OR REPLACE] RULE."""
    event = _EVENTS.get(node["event"])
    if event is None:
        raise unsupported("a rule ON SELECT", hint="Use CREATE VIEW.")
    relation = await ddl.lock_exclusively(_relation(ddl, node["relation"]))
    name, instead = checked_name(node["rulename"]), bool(node.get("instead"))
    if name == _OF_VIEW:
        raise QueryError(f'non-view rule for "{relation.name}" must not be named "{name}"', "42P17")
    old = next((rule for rule in relation.rules if rule.name == name), None)
    if old is not None and not node.get("replace"):
        raise QueryError(f'rule "{name}" for relation "{relation.name}" already exists', "42710")
    condition, actions = node.get("whereClause"), node.get("actions", [])
    _check(relation, actions, conditional=condition is not None, instead=instead)
    parts = [] if condition is None else [_as_written(ddl, relation, event, condition, is_condition=True)]
    learned = [*parts, *(_as_written(ddl, relation, event, action, is_condition=False) for action in actions)]
    texts = [part.text(ddl) for part in learned]
    rule = Rule(
        await ddl.new_oid() if old is None else old.oid,
        name,
        event,
        instead,
        None if condition is None else texts[0],
        tuple(texts[len(parts) :]),
        comment=None if old is None else old.comment,
        depends_on=tuple(sorted({oid for part in learned for oid in part.relations()} - {relation.id})),
        depends_on_columns=tuple(sorted({pair for part in learned for pair in part.columns()})),
        depends_on_types=tuple(sorted({oid for part in learned for oid in part.types})),
    )
    await _put(ddl, relation, [*(one for one in relation.rules if one is not old), rule])
    return "CREATE RULE"


def _check(relation: Relation, actions: list[Node], *, conditional: bool, instead: bool) -> None:
    returning = [action for action in actions if "returningClause" in next(iter(action.values()))]
    for action in actions:
        kind = next(iter(action))
        if kind == "SelectStmt" and ("valuesLists" in action[kind] or action[kind]["op"] != "SETOP_NONE"):
            raise unsupported("VALUES, UNION, INTERSECT or EXCEPT as the action of a rule")
        if "options" in action[kind].get("returningClause", ()):
            raise unsupported("RETURNING WITH in the action of a rule")
        if kind == "NotifyStmt" and conditional:
            message = "rules with WHERE conditions can only have SELECT, INSERT, UPDATE, or DELETE actions"
            raise QueryError(message, "42P17")
    if len(returning) > 1:
        raise QueryError("cannot have multiple RETURNING lists in a rule", "0A000")
    if returning and conditional:
        raise QueryError("RETURNING lists are not supported in conditional rules", "0A000")
    if returning and not instead:
        raise QueryError("RETURNING lists are not supported in non-INSTEAD rules", "0A000")


async def _put(ddl: Ddl, relation: Relation, rules: Sequence[Rule]) -> None:
    await ddl.revise(relation, rules=tuple(rules))


# ---- what a rule's text means --------------------------------------------------------------------


class _Learned(NamedTuple):
    """A condition or action, and what its names meant when it was bound."""

    relation: Relation
    tree: Node
    """Over `ROWS` instead of `old` and `new`."""
    uses: NameUses
    types: tuple[int, ...]

    @property
    def _statement(self) -> Node | None:
        """The action that changes something; None for others, and for a condition."""
        kind, node = next(iter(self.tree.items()))
        return node if kind in ("InsertStmt", "UpdateStmt", "DeleteStmt") else None

    def relations(self) -> Iterator[int]:
        """The ids of the relations that it names."""
        yield from (found.id for _, found in self.uses.relations.values())

    def columns(self) -> Iterator[tuple[int, int]]:
        """(relation, column) of those that it names."""
        known: dict[str, Any] = {ROWS: self.relation}
        for node, named in self.uses.relations.values():
            known[node.get("alias", {}).get("aliasname", node["relname"])] = named
        written = NameResolver.plain(self.uses, self.tree)
        for first, name in _references(written, of_whole_rows=False):
            used: Any = known.get(first)
            name = name.split(".", 1)[1] if first == ROWS else name
            for column in shown_columns(used) if isinstance(used, Table | View) else ():
                if column.name == name:
                    yield used.id, column.id
        statement = self._statement
        if statement is not None:
            _, found = self.uses.relations[id(statement["relation"])]
            items = (*statement.get("cols", []), *statement.get("targetList", []))
            names = {item["ResTarget"]["name"] for item in items}
            yield from ((found.id, column.id) for column in shown_columns(found) if column.name in names)

    def text(self, ddl: Ddl) -> str:
        """It as SQL, by the names that things have now."""
        if "NotifyStmt" in self.tree:
            return deparse_statement(self.tree)
        resolver = NameResolver(ddl, self.uses, self.tree)
        made = _renamed(resolver.visit(self.tree), ROWS, _changed_names(ddl, self.relation, ("old.", "new.")))
        node = self._statement
        if node is None:
            return (deparse_statement if "SelectStmt" in made else deparse_expression)(with_sides(made))
        ((kind, written),) = made.items()
        given = node["relation"]
        relation = resolver.visit({"RangeVar": given})["RangeVar"]
        names = _changed_names(ddl, self.uses.relations[id(given)][1], ("",))
        visible = given.get("alias", {}).get("aliasname", given["relname"])
        if "alias" in relation:
            relation = {**relation, "alias": {"aliasname": visible}}
        written = {**_renamed(written, visible, names), "relation": relation}
        for clause in ("cols", "targetList"):
            if clause in written:
                written[clause] = [_assigned(item, names) for item in written[clause]]
        return deparse_statement(with_sides({kind: written}))


def _assigned(item: Node, names: dict[str, str]) -> Node:
    column = item["ResTarget"]
    return {"ResTarget": {**column, "name": names.get(column["name"], column["name"])}}


def _changed_names(ddl: Ddl, old: Relation, prefixes: Sequence[str]) -> dict[str, str]:
    """The names that columns have now, by those that they had."""
    new: Any = ddl.catalog.relation_by_id(old.id)
    now = {column.id: column.name for column in shown_columns(new)}
    return {
        prefix + column.name: prefix + now[column.id]
        for column in shown_columns(old)
        for prefix in prefixes
        if column.id in now and now[column.id] != column.name
    }


def _renamed(node: Any, relation: str, names: dict[str, str]) -> Any:
    """The tree with other names for the columns of what is called `relation`."""
    if not names:
        return node
    if isinstance(node, list):
        return [_renamed(item, relation, names) for item in node]
    if not isinstance(node, dict):
        return node
    fields = node.get("ColumnRef", {}).get("fields", [])
    if len(fields) == 2 and fields[0].get("String", {}).get("sval") == relation and "String" in fields[1]:
        name = fields[1]["String"]["sval"]
        return {"ColumnRef": {"fields": [fields[0], {"String": {"sval": names.get(name, name)}}]}}
    return {key: _renamed(value, relation, names) for key, value in node.items()}


def _references(node: Any, *, of_whole_rows: bool) -> Iterator[tuple[str, str]]:
    """The qualified columns in a tree."""
    if isinstance(node, list):
        for item in node:
            yield from _references(item, of_whole_rows=of_whole_rows)
    elif isinstance(node, dict) and (of_whole_rows or WHOLE not in node):
        fields = node.get("ColumnRef", {}).get("fields", [])
        if len(fields) == 2 and all("String" in field for field in fields):
            yield fields[0]["String"]["sval"], fields[1]["String"]["sval"]
        for value in node.values():
            yield from _references(value, of_whole_rows=of_whole_rows)


def _environment(ddl: Ddl, uses: NameUses) -> BindEnvironment:
    return dataclasses.replace(expressions.environment(ddl), text="").for_definition(uses)


def _asking(rows: Node, condition: Node) -> Node:
    """A query with a condition over `ROWS`."""
    one: Node = target({"A_Const": {"ival": {"ival": 1}}}, "one")
    return {"SelectStmt": select([one], [subquery(rows, ROWS)], [condition])}


def _with_sides(ddl: Ddl, relation: Relation, event: str, condition: Node) -> Node:
    """A condition with `old.x` or `new.x` for a plain `x`. Raises: 42702 for it in a rule for UPDATE."""
    columns = [
        target(typed(ddl.catalog, _NULL, column), name)
        for side in _SIDES[event]
        for column in shown_columns(relation)
        for name in (f"{side}.{column.name}", column.name)
    ]
    uses = NameUses()
    tree = replaced(condition, relation, of_rows, _SIDES[event])
    bind_statement(_asking(select(columns, []), tree), _environment(ddl, uses))

    def visit(node: Any) -> Any:
        if isinstance(node, list):
            return [visit(item) for item in node]
        if not isinstance(node, dict):
            return node
        _, names = uses.columns.get(id(node.get("ColumnRef")), (None, [""]))
        if names[0] == ROWS:
            return reference(_SIDES[event][0], names[1])
        return {key: visit(value) for key, value in node.items()}

    return visit(condition)  # type: ignore[no-any-return]


def _as_written(ddl: Ddl, relation: Relation, event: str, node: Node, *, is_condition: bool) -> _Learned:
    """Bind a part of a new rule. A bare `old` or `new` is the whole row, unless a column has that name."""
    while True:
        try:
            tree = _with_sides(ddl, relation, event, node) if is_condition else node
            return _learned(ddl, relation, event, tree)
        except QueryError as error:
            side = next((one for one in _SIDES[UPDATE] if error.message == f'column "{one}" does not exist'), None)
            whole = node if side is None else _as_rows(node, side, relation)
            if whole == node:
                raise
            node = whole


def _as_rows(node: Any, side: str, relation: Relation) -> Any:
    """The tree with `old.*` for `old`, under a cast so that no list expands it."""
    if isinstance(node, list):
        return [_as_rows(item, side, relation) for item in node]
    if not isinstance(node, dict):
        return node
    if node.get("ColumnRef", {}).get("fields") == [{"String": {"sval": side}}]:
        return {"TypeCast": {"arg": all_of(side), "typeName": row_type_name(relation)}}
    return {key: _as_rows(value, side, relation) for key, value in node.items()}


def _refuse_in_with(side: str, _column: str) -> Node:
    raise QueryError(f"cannot refer to {side.upper()} within WITH query", "0A000")


def _learned(ddl: Ddl, relation: Relation, event: str, node: Node) -> _Learned:
    """Bind a condition or an action. Raises what is wrong with it."""
    replaced(next(iter(node.values())).get("withClause"), relation, _refuse_in_with, _SIDES[event])
    tree = replaced(node, relation, of_rows, _SIDES[event])
    named = {name for first, name in _references(tree, of_whole_rows=True) if first == ROWS}
    columns = [
        target(typed(ddl.catalog, _NULL, column), name)
        for side in _SIDES[event]
        for column in shown_columns(relation)
        if (name := f"{side}.{column.name}") in named  # others are no dependencies
    ]
    rows, kind = select(columns, []), next(iter(tree))
    uses = NameUses()
    environment = _environment(ddl, uses)
    if kind == "NotifyStmt":
        return _Learned(relation, tree, uses, ())
    if kind not in ("SelectStmt", "InsertStmt", "UpdateStmt", "DeleteStmt"):
        query = _asking(rows, tree)
        return _Learned(relation, tree, uses, _others_used(ddl, query, uses, bind_statement(query, environment)))
    if kind == "InsertStmt":
        tree = {kind: _with_columns(ddl, tree[kind])}
    statement = joined(with_typed_values(ddl.catalog, ddl.search_path, tree), rows)
    bound: Any = bind_statement(statement, environment)
    if "returningClause" in tree[kind]:
        _check_returning(relation, bound.returning)
    return _Learned(relation, tree, uses, _others_used(ddl, statement, uses, bound))


def _others_used(ddl: Ddl, statement: Node, uses: NameUses, bound: BoundStatement) -> tuple[int, ...]:
    """The types, routines and objects of other kinds that a statement needs."""
    resolved = NameResolver(ddl, uses, statement).visit(statement)
    return (*types_used(bound, deparse_statement(_unmarked(resolved))), *routines_used(bound))


def _unmarked(node: Any) -> Any:
    """The tree without the marks that `joined` and `replaced` leave, which SQL has no words for."""
    if isinstance(node, dict):
        return {key: _unmarked(value) for key, value in node.items() if key not in ("qualified", WHOLE)}
    return [_unmarked(item) for item in node] if isinstance(node, list) else node


def _with_columns(ddl: Ddl, node: Node) -> Node:
    """An INSERT with the names of the columns that its VALUES are for."""
    found, lists = find(ddl, node["relation"]), node.get("selectStmt", {}).get("SelectStmt", {}).get("valuesLists")
    if "cols" in node or lists is None or not isinstance(found, Table | View):
        return node
    names = [column.name for column in shown_columns(found)][: len(lists[0]["List"]["items"])]
    return {**node, "cols": [{"ResTarget": {"name": name}} for name in names]}


def _check_returning(relation: Relation, returned: Sequence[Any]) -> None:
    """Raises: 42P17 unless what comes back are rows of the relation."""
    columns = shown_columns(relation)
    if len(returned) != len(columns):
        few = "few" if len(returned) < len(columns) else "many"
        raise QueryError(f"RETURNING list has too {few} entries", "42P17")
    for place, (output, column) in enumerate(zip(returned, columns, strict=True), start=1):
        if output.type != column.type_oid:
            raise QueryError(
                f'RETURNING list\'s entry {place} has different type from column "{column.name}"',
                "42P17",
                detail=f"RETURNING list entry has type {format_type(output.type)}, but column has type"
                f" {format_type(column.type_oid)}.",
            )


class RenamedRules:
    """Rules that name some relations, as they are before a change of the relations' names or columns."""

    def __init__(self, rules: list[tuple[int, Rule, _Learned | None, list[_Learned]]]) -> None:
        self._rules = rules

    @classmethod
    async def of(cls, ddl: Ddl, relations: set[int], columns: Sequence[str] | None) -> RenamedRules:
        """Lock whatever has such rules. `columns`: rules that do not have these words stay as they are."""
        found: list[tuple[int, Rule, _Learned | None, list[_Learned]]] = []
        for relation in Mentions(ddl.catalog).users(relations):
            for rule in relation.rules:
                text = " ".join([rule.condition or "", *rule.actions])
                if relations.isdisjoint({relation.id, *rule.depends_on}):
                    continue
                if columns is not None and not any(name in text for name in columns):
                    continue
                await ddl.lock_exclusively(relation)
                condition = rule.condition
                known = None
                if condition is not None:
                    known = _learned(ddl, relation, rule.event, parse_expression(condition))
                actions = [_learned(ddl, relation, rule.event, parse_query(action)) for action in rule.actions]
                found.append((relation.id, rule, known, actions))
        return cls(found)

    async def renew(self, ddl: Ddl) -> None:
        """Write the rules again by the names of now."""
        for oid, rule, condition, actions in self._rules:
            relation: Any = ddl.catalog.relation_by_id(oid)
            made = replace(
                rule,
                condition=None if condition is None else condition.text(ddl),
                actions=tuple(action.text(ddl) for action in actions),
            )
            if made != rule:
                await _put(ddl, relation, [made if one.oid == rule.oid else one for one in relation.rules])


# ---- ALTER, DROP and COMMENT ---------------------------------------------------------------------


def _named(relation: Relation, name: str) -> Rule:
    found = next((rule for rule in relation.rules if rule.name == name), None)
    if found is None:
        raise QueryError(f'rule "{name}" for relation "{relation.name}" does not exist', "42704")
    return found


async def drop_rule(ddl: Ddl, node: Node) -> str:
    """DROP RULE."""
    for item in node["objects"]:
        *names, name = strings(item["List"]["items"])
        schema, relation = split_name(ddl, names)
        found = ddl.catalog.relation(schema, relation, ddl.search_path)
        what = f'relation "{".".join(names)}"' if found is None else f'rule "{name}" for relation "{relation}"'
        if isinstance(found, View) and name == _OF_VIEW:
            message = f"cannot drop rule {name} on view {found.name} because view {found.name} requires it"
            raise QueryError(message, "2BP01", hint=f"You can drop view {found.name} instead.")
        rules = found.rules if isinstance(found, Table | View) else ()
        if all(rule.name != name for rule in rules):
            if not node.get("missing_ok"):
                raise QueryError(f"{what} does not exist", "42P01" if found is None else "42704")
            ddl.notice(f"{what} does not exist, skipping")
            continue
        assert isinstance(found, Table | View), "it has rules"
        if ddl.ctx.access is not None and not ddl.ctx.access.owns(found):
            raise QueryError(f"must be owner of relation {found.name}", "42501")
        locked = await ddl.lock_exclusively(found)
        gone = _named(locked, name)
        await _put(ddl, locked, [rule for rule in locked.rules if rule is not gone])
    return "DROP RULE"


async def _change(ddl: Ddl, relation: Relation, old: Rule, new: Rule) -> None:
    await _put(ddl, relation, [new if rule is old else rule for rule in relation.rules])


async def rename_rule(ddl: Ddl, node: Node, name: str) -> None:
    """ALTER RULE ... RENAME TO."""
    relation = await ddl.lock_exclusively(_relation(ddl, node["relation"]))
    is_view = isinstance(relation, View)
    if is_view and node["subname"] == _OF_VIEW:
        raise QueryError("renaming an ON SELECT rule is not allowed", "42P17")
    old = _named(relation, node["subname"])
    if (is_view and name == _OF_VIEW) or any(rule.name == name for rule in relation.rules):
        raise QueryError(f'rule "{name}" for relation "{relation.name}" already exists', "42710")
    await _change(ddl, relation, old, replace(old, name=name))


async def comment_on_rule(ddl: Ddl, names: list[str], text: str | None) -> None:
    """COMMENT ON RULE."""
    schema, name = split_name(ddl, names[:-1])
    found = ddl.catalog.relation(schema, name, ddl.search_path)
    if not isinstance(found, Table | View):
        raise QueryError(f'relation "{".".join(names[:-1])}" does not exist', "42P01")
    relation = await ddl.lock_exclusively(found)
    old = _named(relation, names[-1])
    await _change(ddl, relation, old, replace(old, comment=text))


async def enable_rule(ddl: Ddl, table: Table, command: Node) -> Table:
    """ALTER TABLE ... {ENABLE | DISABLE} RULE."""
    old = _named(table, command["name"])
    await _change(ddl, table, old, replace(old, enabled=ENABLED[command["subtype"]]))
    return ddl.existing_table(table.id)
