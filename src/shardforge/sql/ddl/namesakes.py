"""Relations of one name that a stored query tells apart by their schemas.

`a.t.x` stops meaning anything when the table is renamed or moves. So such relations get aliases before that.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from itertools import count
from typing import Any

from shardforge.sql.bind import BindEnvironment, NameUses, bind_statement
from shardforge.sql.bind.meanings import Meanings
from shardforge.sql.ddl.context import Node


def with_aliases(query: Node, environment: BindEnvironment) -> tuple[Node, set[str]]:
    """(the query without a schema in the name of any column, the aliases that this takes)."""
    qualified = [node for node in _nodes(query, "ColumnRef") if len(node["fields"]) > 2]
    if not qualified:
        return query, set()
    uses, meanings = NameUses(), Meanings()
    bind_statement(query, replace(environment, meanings=meanings).for_definition(uses))
    taken = {node["relname"] for node in _nodes(query, "RangeVar")}
    taken.update(node["aliasname"] for key in ("alias", "join_using_alias") for node in _nodes(query, key))
    aliases: dict[int, str] = {}
    for node in qualified:
        referent = meanings.referents.get(id(node))
        if referent is not None and referent.visible.item.relation_id not in aliases:
            alias = next(name for n in count(1) if (name := f"namesake_{n}") not in taken)
            aliases[referent.visible.item.relation_id] = alias
            taken.add(alias)

    def column(node: Node) -> Node:
        referent = meanings.referents.get(id(node))
        if referent is None or referent.visible.item.aliased or referent.visible.item.relation_id not in aliases:
            return node
        alias, fields = {"String": {"sval": aliases[referent.visible.item.relation_id]}}, node["fields"]
        if len(fields) > 1:
            return {**node, "fields": [alias, fields[-1]]}
        is_row = referent.column is None and fields[0]["String"]["sval"] == referent.visible.alias
        return {**node, "fields": [alias]} if is_row else node

    def alias_of(node: Node) -> str | None:
        use = uses.relations.get(id(node))
        return None if use is None or "alias" in node else aliases.get(use[1].id)

    def visit(node: Any, own: dict[str, str]) -> Any:
        """`own`: the aliases in the nearest FROM, for FOR UPDATE OF."""
        if isinstance(node, list):
            return [visit(item, own) for item in node]
        if not isinstance(node, dict):
            return node
        if "ColumnRef" in node:
            return {"ColumnRef": column(node["ColumnRef"])}
        if "RangeVar" in node and (alias := alias_of(node["RangeVar"])):
            return {"RangeVar": {**node["RangeVar"], "alias": {"aliasname": alias}}}
        if "lockedRels" in node:
            named = [item["RangeVar"] for item in node["lockedRels"]]
            locked = [{"RangeVar": {**one, "relname": own.get(one["relname"], one["relname"])}} for one in named]
            return {**node, "lockedRels": locked}
        if "lockingClause" in node:
            items = _nodes(node.get("fromClause"), "RangeVar", stop="RangeSubselect")
            own = {one["relname"]: alias for one in items if (alias := alias_of(one))}
        return {key: visit(value, own) for key, value in node.items()}

    return visit(query, {}), set(aliases.values())


def _nodes(node: Any, kind: str, stop: str = "") -> Iterator[Node]:
    """The nodes under a key in a tree, but not below `stop`."""
    if isinstance(node, list):
        for item in node:
            yield from _nodes(item, kind, stop)
    elif isinstance(node, dict) and stop not in node:
        if kind in node:
            yield node[kind]
        for value in node.values():
            yield from _nodes(value, kind, stop)
