"""Converts the condition and actions of a rule to the form that the catalog stores.

Each is stored as text, with bindings that record the objects that its names resolved to. A rule refers to the changed
row as `old` and `new`, which are not real tables. So for binding, those references are redirected to a placeholder
subquery that has the relation's columns.

Source: PostgreSQL 15, src/backend/parser/parse_utilcmd.c (transformRuleStmt).
"""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence
from itertools import chain
from typing import Any, Final

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.sql.bind import BindEnvironment
from shardforge.sql.bind.definitions import relation_of
from shardforge.sql.bind.dml.view_columns import visible_columns
from shardforge.sql.bind.tables import SYSTEM_COLUMNS
from shardforge.sql.catalog.descriptors import Table, View
from shardforge.sql.catalog.rules import DELETE, INSERT, UPDATE, Rule
from shardforge.sql.ddl.context import Node
from shardforge.sql.ddl.names import tree_parts
from shardforge.sql.parse import deparse_expression, deparse_statement, parse_expression
from shardforge.sql.parse.statements import parse_query
from shardforge.sql.stored.recording import Recording, written_out
from shardforge.sql.stored.rules import (
    ROWS,
    all_of,
    joined,
    of_rows,
    replaced,
    row_type_name,
    select,
    subquery,
    system_column,
    target,
    typed,
    with_sides,
    with_typed_values,
)
from shardforge.sql.types.registry import format_type

Relation = Table | View
_SIDES: Final = {INSERT: ("new",), UPDATE: ("old", "new"), DELETE: ("old",)}
_NULL: Final[Node] = {"A_Const": {"isnull": True}}


def with_texts(
    environment: BindEnvironment, relation: Relation, rule: Rule, condition: Node | None, actions: list[Node]
) -> Rule:
    """Bind and validate a condition and actions, and return the rule with their stored texts and bindings."""
    recording = Recording(dataclasses.replace(environment, text=""))
    recording.definition.columns(relation)  # record the columns, which RETURNING matches by position
    test = None if condition is None else _part(recording, relation, rule.event, condition)
    statements = [_part(recording, relation, rule.event, action) for action in actions]
    uses = recording.uses()
    return replace(
        rule,
        condition=None if test is None else deparse_expression(test),
        actions=tuple(map(deparse_statement, statements)),
        system_columns=_system_columns([test, *statements]) if isinstance(relation, Table) else (),
        bindings=recording.definition.bindings(),
        depends_on=tuple(oid for oid in uses.relations if oid != relation.id),
        depends_on_columns=uses.columns,
        depends_on_types=uses.others,
    )


def _system_columns(trees: list[Node | None]) -> tuple[str, ...]:
    """Find the system columns of `old` and `new` in the stored trees of a rule."""
    references = (part["fields"] for kind, part in tree_parts(trees) if kind == "ColumnRef")
    names = {tuple(field.get("String", {}).get("sval") for field in fields[:2]) for fields in references}
    return tuple(name for name in SYSTEM_COLUMNS if any((side, name) in names for side in _SIDES[UPDATE]))


def converted_rule(environment: BindEnvironment, relation: Relation, rule: Rule) -> Rule:
    """Add bindings to a rule stored by an earlier release, resolving its names in the given environment."""
    condition = None if rule.condition is None else parse_expression(rule.condition)
    return with_texts(environment, relation, rule, condition, list(map(parse_query, rule.actions)))


def _part(recording: Recording, relation: Relation, event: str, node: Node) -> Node:
    """Bind a condition or an action. A bare `old` or `new` is the whole row, unless a column has that name."""
    while "NotifyStmt" not in node:
        try:
            bind = _bind_action if next(iter(node)).endswith("Stmt") else _bind_condition
            tree = bind(recording, relation, event, recording.own(node))
            result: Node = with_sides(written_out(recording.environment, tree))
            return result
        except QueryError as error:
            side = next((one for one in _SIDES[UPDATE] if error.message == f'column "{one}" does not exist'), None)
            rewritten = node if side is None else _as_rows(node, side, relation)
            if rewritten == node:
                raise
            node = rewritten
    return node


def _as_rows(node: Any, side: str, relation: Relation) -> Any:
    """Replace each bare `old` (or `new`) with `old.*`, under a cast so that it is not expanded in a list."""
    if isinstance(node, list):
        return [_as_rows(item, side, relation) for item in node]
    if not isinstance(node, dict):
        return node
    if node.get("ColumnRef", {}).get("fields") == [{"String": {"sval": side}}]:
        return {"TypeCast": {"arg": all_of(side), "typeName": row_type_name(relation)}}
    return {key: _as_rows(value, side, relation) for key, value in node.items()}


def _rows(relation: Relation, event: str, *, bare: bool) -> Node:
    """Build a query with the columns of `old` and `new`. With `bare`, each also appears under its unqualified name."""
    system = list(map(system_column, SYSTEM_COLUMNS)) if isinstance(relation, Table) else []
    columns = [
        target(typed(_NULL, column), name)
        for side in _SIDES[event]
        for column in (*visible_columns(relation), *system)
        for name in (f"{side}.{column.name}", column.name)[: 1 + bare]
    ]
    return select(columns, [])


def _bind_condition(recording: Recording, relation: Relation, event: str, node: Node) -> Node:
    """Bind a rule's condition. A bare `x` means `old.x` or `new.x`, which is ambiguous (42702) in an UPDATE rule."""
    tree: Node = replaced(node, recording.definition, relation, of_rows, _SIDES[event])
    recording.bind({"SelectStmt": select([], [subquery(_rows(relation, event, bare=True), ROWS)], [tree])})
    assert recording.environment.meanings is not None, "it was bound as a definition"
    for names in chain.from_iterable(recording.environment.meanings.qualified.values()):
        if names[0] == ROWS and (names[-1] in SYSTEM_COLUMNS or recording.definition.column(relation, names[-1])):
            names[0] = _SIDES[event][0]
    return tree


def _bind_action(recording: Recording, relation: Relation, event: str, node: Node) -> Node:
    environment, ((kind, inner),) = recording.environment, node.items()
    replaced(inner.get("withClause"), recording.definition, relation, _refuse_in_with, _SIDES[event])
    tree: Node = replaced(node, recording.definition, relation, of_rows, _SIDES[event])
    if kind == "InsertStmt":
        tree = {kind: _with_columns(environment, tree[kind])}
    action = with_typed_values(environment.catalog, environment.search_path, tree)
    bound: Any = recording.bind(joined(action, _rows(relation, event, bare=False)))
    if "returningClause" in inner:
        _check_returning(relation, bound.returning)
    return tree


def _refuse_in_with(side: str, _column: str) -> Node:
    raise QueryError(f"cannot refer to {side.upper()} within WITH query", "0A000")


def _with_columns(environment: BindEnvironment, node: Node) -> Node:
    """Add an explicit column list to an INSERT ... VALUES that has none."""
    found = relation_of(environment.catalog, node["relation"], environment.search_path)
    lists = node.get("selectStmt", {}).get("SelectStmt", {}).get("valuesLists")
    if "cols" in node or lists is None or not isinstance(found, Table | View):
        return node
    names = [column.name for column in visible_columns(found)][: len(lists[0]["List"]["items"])]
    return {**node, "cols": [{"ResTarget": {"name": name}} for name in names]}


def _check_returning(relation: Relation, returned: Sequence[Any]) -> None:
    """Raise 42P17 unless the RETURNING list matches the relation's columns."""
    columns = visible_columns(relation)
    if len(returned) != len(columns):
        few = "few" if len(returned) < len(columns) else "many"
        raise QueryError(f"RETURNING list has too {few} entries", "42P17")
    for position, (output, column) in enumerate(zip(returned, columns, strict=True), start=1):
        if output.type != column.type_oid:
            raise QueryError(
                f'RETURNING list\'s entry {position} has different type from column "{column.name}"',
                "42P17",
                detail=f"RETURNING list entry has type {format_type(output.type)}, but column has type"
                f" {format_type(column.type_oid)}.",
            )
