"""Implements CREATE, ALTER and DROP RULE.

Source: PostgreSQL 15, src/backend/rewrite/rewriteDefine.c, src/backend/parser/parse_utilcmd.c (transformRuleStmt).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from shardforge.errors import QueryError, unsupported
from shardforge.sql.catalog.descriptors import Table, View
from shardforge.sql.catalog.rules import DELETE, INSERT, UPDATE, Rule
from shardforge.sql.ddl import expressions
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.names import (
    checked_name,
    find_user_relation,
)
from shardforge.sql.ddl.views.rule_texts import with_texts

Relation = Table | View
_VIEW_RULE_NAME: Final = "_RETURN"
"""The name of the rule under which the catalog shows a view's query."""
_EVENTS: Final = {"CMD_INSERT": INSERT, "CMD_UPDATE": UPDATE, "CMD_DELETE": DELETE}
ENABLED: Final = {
    "AT_EnableRule": "O",
    "AT_DisableRule": "D",
    "AT_EnableReplicaRule": "R",
    "AT_EnableAlwaysRule": "A",
}


def _relation(ddl: Ddl, node: Node) -> Relation:
    found = find_user_relation(ddl, node)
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
    if name == _VIEW_RULE_NAME:
        raise QueryError(f'non-view rule for "{relation.name}" must not be named "{name}"', "42P17")
    old = next((rule for rule in relation.rules if rule.name == name), None)
    if old is not None and not node.get("replace"):
        raise QueryError(f'rule "{name}" for relation "{relation.name}" already exists', "42710")
    condition, actions = node.get("whereClause"), node.get("actions", [])
    _check(relation, actions, conditional=condition is not None, instead=instead)
    oid, comment = (await ddl.new_oid(), None) if old is None else (old.oid, old.comment)
    environment = expressions.environment(ddl)
    rule = with_texts(environment, relation, Rule(oid, name, event, instead, comment=comment), condition, actions)
    expressions.require_schemas(ddl, environment)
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


# ---- ENABLE and DISABLE --------------------------------------------------------------------------


def _named(relation: Relation, name: str) -> Rule:
    found = next((rule for rule in relation.rules if rule.name == name), None)
    if found is None:
        raise QueryError(f'rule "{name}" for relation "{relation.name}" does not exist', "42704")
    return found


async def _change(ddl: Ddl, relation: Relation, old: Rule, new: Rule) -> None:
    await _put(ddl, relation, [new if rule is old else rule for rule in relation.rules])


async def enable_rule(ddl: Ddl, table: Table, command: Node) -> Table:
    """ALTER TABLE ... {ENABLE | DISABLE} RULE."""
    old = _named(table, command["name"])
    await _change(ddl, table, old, replace(old, enabled=ENABLED[command["subtype"]]))
    return ddl.existing_table(table.id)
