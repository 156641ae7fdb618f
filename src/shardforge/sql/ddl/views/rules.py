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
    split_name,
    strings,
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
        if isinstance(found, View) and name == _VIEW_RULE_NAME:
            message = f"cannot drop rule {name} on view {found.name} because view {found.name} requires it"
            raise QueryError(message, "2BP01", hint=f"You can drop view {found.name} instead.")
        rules = found.rules if isinstance(found, Table | View) else ()
        if all(rule.name != name for rule in rules):
            message = f"{what} does not exist"
            ddl.skip_missing(message, "42P01" if found is None else "42704", missing_ok=bool(node.get("missing_ok")))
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
    if is_view and node["subname"] == _VIEW_RULE_NAME:
        raise QueryError("renaming an ON SELECT rule is not allowed", "42P17")
    old = _named(relation, node["subname"])
    if (is_view and name == _VIEW_RULE_NAME) or any(rule.name == name for rule in relation.rules):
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
