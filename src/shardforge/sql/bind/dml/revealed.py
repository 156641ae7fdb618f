"""Binds a view in FROM together with the row of its underlying relation, for rewrite rules (CREATE RULE).

Suppose that view `v` shows only column `a` of table `t`, and that a rule on `t` reads `OLD.b`. An UPDATE of `v` fires
the rule, which needs `b` although the view omits it. So `stored.rules` adds the key `reveals` to the RangeVar of `v`,
with the oid of `t`. This module then puts the whole row of `t` in scope too, under the alias `BELOW`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from shardforge.sql.bind.definitions import select_of
from shardforge.sql.bind.dml.view_columns import updatable_base
from shardforge.sql.bind.dml.view_targets import ViewCondition, filtered_by_views, through_views
from shardforge.sql.bind.partitions import table_item
from shardforge.sql.bind.query.from_clause import lookup_relation, open_view
from shardforge.sql.bind.query.from_items import RangeItem
from shardforge.sql.bind.row_security import as_reader_of, visible_rows
from shardforge.sql.bind.scope import NO_RIGHT, NamespaceEntry, Node, RangeColumn, Scope
from shardforge.sql.bind.tree import Relation
from shardforge.sql.catalog.descriptors import View

BELOW: Final = "*BELOW*"


def revealed(row: NamespaceEntry) -> NamespaceEntry:
    """A row under the alias `BELOW`. Only a rule's own text reads it, so the user needs no privilege."""
    columns = [
        RangeColumn(c.name, c.type, c.typmod, c.item, c.table, c.attnum, source=c, right=NO_RIGHT)
        for c in row.columns
        if not c.hidden
    ]
    return NamespaceEntry(BELOW, columns, row.item, unqualified=False)


def bind_revealed(scope: Scope, node: Node) -> tuple[RangeItem, list[NamespaceEntry]]:
    """Bind a RangeVar that has `reveals`.

    Returns its FROM item, and the entries of the view's row and the `BELOW` row.
    """
    relation = lookup_relation(scope, node)
    views: list[View] = []
    alias = node.get("alias", {}).get("aliasname", node["relname"])
    while relation.id != node["reveals"]:
        views.insert(0, relation)
        relation = updatable_base(scope.shared.catalog, relation, "DELETE")
    item: RangeItem
    if isinstance(relation, View):
        item = open_view(scope, relation, alias)
    else:
        item = table_item(scope, relation, alias, select_of(views[0])["fromClause"][0]["RangeVar"] if views else node)
        with as_reader_of(scope, views):
            item.policies = visible_rows(scope, relation, NamespaceEntry(alias, item.columns, item), "r")
    row = NamespaceEntry(alias, item.columns, item)
    target = through_views(relation, views, alias)
    return _Filtered(item, target.conditions(scope, row)), [target.shown(scope, row), revealed(row)]


class _Filtered(RangeItem):
    """The rows of an item for which some conditions hold."""

    __slots__ = ("_conditions", "_item")

    def __init__(self, item: RangeItem, conditions: Sequence[ViewCondition]) -> None:
        super().__init__(item.alias)
        self._item = item
        self._conditions = conditions

    def build(self) -> Relation:
        """The rows of the item that pass the views' conditions."""
        return filtered_by_views(self._item.build(), self._conditions)
