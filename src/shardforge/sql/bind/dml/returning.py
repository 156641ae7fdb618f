"""The table that a statement changes, and RETURNING."""

from __future__ import annotations

from shardforge.errors import QueryError
from shardforge.sql.bind.dml.view_columns import rules_due
from shardforge.sql.bind.dml.view_targets import ChangeTarget, target_of
from shardforge.sql.bind.expressions.rows import fields_of
from shardforge.sql.bind.query.from_clause import lookup_relation
from shardforge.sql.bind.query.targets import bind_targets, resolve_unknown_targets
from shardforge.sql.bind.scope import Node, Scope
from shardforge.sql.bind.tree import ColumnRef, Expression, OutputColumn
from shardforge.sql.catalog.descriptors import Sequence, Table, View
from shardforge.sql.catalog.relations import VirtualTable
from shardforge.sql.catalog.rules import Rule
from shardforge.sql.types import oids


def open_target(scope: Scope, node: Node, verb: str) -> ChangeTarget:
    """The relation that a statement changes."""
    name = node["relname"]
    location = node.get("location", 0)
    found = lookup_relation(scope, node)  # never a WITH query, even one of that name
    if isinstance(found, Table) and found.query is not None and not node.get("computed"):
        raise scope.shared.error(f'cannot change materialized view "{found.name}"', "42809")
    if isinstance(found, Table | View):
        replica = getattr(scope.shared.env.settings, "replica", False)
        stored = scope.shared.env.names is not None
        ruled = None if stored else rules_due(scope.shared.catalog, found, node, verb[0].lower(), replica=replica)
        if ruled is not None:
            raise _not_rewritten(scope, ruled.rules)
        return target_of(scope, found, node["alias"]["aliasname"] if "alias" in node else name, verb)
    if isinstance(found, Sequence):
        raise scope.shared.error(f'cannot change sequence "{name}"', "42809", location)
    if isinstance(found, VirtualTable):
        raise scope.shared.error(f'permission denied: "{name}" is a system catalog', "42501", location)
    raise scope.shared.error(f'cannot open relation "{name}"', "42809", location)


def _not_rewritten(scope: Scope, rules: list[Rule]) -> QueryError:
    """The error where rules hold for a statement that is not rewritten, as inside WITH."""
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


def bind_returning(scope: Scope, node: Node) -> tuple[tuple[OutputColumn, ...], tuple[Expression, ...]]:
    """(output columns, their expressions) of a RETURNING list."""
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
        if expression.type == oids.RECORD:
            shape = fields_of(scope.shared, expression)
            if shape is not None:
                scope.shared.shapes[column] = shape
        outputs.append(OutputColumn(column, target.name, expression.type, expression.typmod, *origin))
    return tuple(outputs), tuple(target.expression for target in targets)
