"""Resolves the target relation of a DML statement, and binds its RETURNING clause."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final

from shardforge.errors import QueryError
from shardforge.sql.bind.dml.view_columns import rules_due
from shardforge.sql.bind.dml.view_targets import ChangeTarget, target_of
from shardforge.sql.bind.expressions.columns import find_relation
from shardforge.sql.bind.expressions.rows import note_shape
from shardforge.sql.bind.query.from_clause import lookup_relation
from shardforge.sql.bind.query.targets import bind_targets, resolve_unknown_targets
from shardforge.sql.bind.scope import NamespaceEntry, Node, Scope
from shardforge.sql.bind.tree import ColumnRef, Const, Expression, OutputColumn
from shardforge.sql.catalog.descriptors import Sequence, Table, View
from shardforge.sql.catalog.relations import VirtualTable
from shardforge.sql.catalog.rules import Rule
from shardforge.sql.types import oids

NEVER: Final = Const(False, oids.BOOL)


def open_target(scope: Scope, node: Node, verb: str) -> ChangeTarget:
    """Resolve the relation that a statement modifies."""
    name = node["relname"]
    location = node.get("location", 0)
    variables = scope.shared.variables
    if variables is not None and "schemaname" not in node and variables.relation(name):
        raise scope.shared.error(f'relation "{name}" cannot be the target of a modifying statement', "0A000")
    found = lookup_relation(scope, node)  # never a WITH query, even one of that name
    env, event = scope.shared.env, verb[0].lower()
    if isinstance(found, Table) and found.query is not None and env.runs and not node.get("computed"):
        raise scope.shared.error(f'cannot change materialized view "{found.name}"', "42809")
    if isinstance(found, Table | View):
        ruled = None if env.defines else rules_due(env.catalog, found, node, event, replica=env.settings.replica)
        if ruled is not None:
            raise _not_rewritten(scope, ruled.rules)
        return target_of(scope, found, node["alias"]["aliasname"] if "alias" in node else name, verb)
    if isinstance(found, Sequence):
        raise scope.shared.error(f'cannot change sequence "{name}"', "42809", location)
    if isinstance(found, VirtualTable):
        raise scope.shared.error(f'permission denied: "{name}" is a system catalog', "42501", location)
    raise scope.shared.error(f'cannot open relation "{name}"', "42809", location)


def _not_rewritten(scope: Scope, rules: list[Rule]) -> QueryError:
    """The error for rules that apply to a statement that cannot be rewritten, such as one inside WITH."""
    what = "DO INSTEAD"
    if not any(rule.actions for rule in rules):
        what = "DO INSTEAD NOTHING"
    elif any(rule.instead and rule.condition is not None for rule in rules):
        what = "conditional DO INSTEAD"
    elif not all(rule.instead for rule in rules):
        what = "DO ALSO"
    elif sum(len(rule.actions) for rule in rules) > 1:
        what = "multi-statement DO INSTEAD"
    return scope.shared.error(f"{what} rules are not supported for data-modifying statements in WITH", "0A000")


def optional_row(scope: Scope, row: NamespaceEntry, present: Expression = NEVER) -> NamespaceEntry:
    """A copy of a row whose columns are NULL unless the condition `present` is true.

    By default they are always NULL.
    """
    optional = replace(row, present=present)
    with scope.shared.env.needs.none():  # only columns that the statement names require privileges
        values = [
            Const(None, c.type, c.typmod)
            if present is NEVER
            else scope.if_present(optional, scope, scope.use(c, scope, None))
            for c in row.columns
        ]
    optional.columns = [
        replace(column, id=None, source=None, expression=value)
        for column, value in zip(row.columns, values, strict=True)
    ]
    return optional


def row_aliases(scope: Scope, node: Node) -> dict[str, str]:
    """Map "old" and "new" to the aliases under which RETURNING uses these rows. Raises: 42601, 42712.

    A table or routine variable named `old` or `new` takes precedence.
    """
    aliases: dict[str, str] = {}
    for option in (item["ReturningOption"] for item in node.get("options", [])):
        side, name, at = option["option"].removeprefix("RETURNING_OPTION_"), option["value"], option.get("location")
        if side.lower() in aliases:
            raise scope.shared.error(f"{side} cannot be specified multiple times", "42601", at)
        if name in aliases.values() or find_relation(scope, None, name, at):
            raise scope.shared.error(f'table name "{name}" specified more than once', "42712", at)
        aliases[side.lower()] = name
    variables = scope.shared.variables
    for side in ("old", "new"):
        is_referenced = side not in (*aliases, *aliases.values()) and _mentions(node["exprs"], side)
        is_referenced = is_referenced and not find_relation(scope, None, side, None)
        if is_referenced and not (variables and variables.find([side], scope.shared.catalog)):
            aliases[side] = side
    return aliases


def _mentions(node: Any, name: str) -> bool:
    """Whether a column reference in a parse tree begins with the name."""
    if isinstance(node, dict) and "ColumnRef" in node:
        return bool(node["ColumnRef"]["fields"][0].get("String", {}).get("sval") == name)
    below = node.values() if isinstance(node, dict) else node if isinstance(node, list) else ()
    return any(_mentions(part, name) for part in below)


def bind_returning(
    scope: Scope, node: Node, *, old: NamespaceEntry | None = None, new: NamespaceEntry | None = None
) -> tuple[tuple[OutputColumn, ...], tuple[Expression, ...]]:
    """Bind a RETURNING list over the old and new rows. Returns (output columns, their expressions)."""
    either = new or old
    assert either is not None, "a change has one of them"
    for side, alias in row_aliases(scope, node).items():
        row = (old if side == "old" else new) or optional_row(scope, either)
        scope.namespace = [*scope.namespace, replace(row, alias=alias, unqualified=False)]
    targets = bind_targets(scope, node["exprs"], "returning")
    resolve_unknown_targets(scope, targets)
    outputs: list[OutputColumn] = []
    for target in targets:
        expression = target.expression
        origin = (0, 0)
        if isinstance(expression, ColumnRef) and expression.column in scope.own:
            owned = scope.own[expression.column]
            origin = (owned.table, owned.attnum)
        column = scope.shared.new_column()
        note_shape(scope.shared, column, expression)
        outputs.append(OutputColumn(column, target.name, expression.type, expression.typmod, *origin))
    return tuple(outputs), tuple(target.expression for target in targets)
