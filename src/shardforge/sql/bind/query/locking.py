"""Binds the locking clauses FOR UPDATE, NO KEY UPDATE, SHARE and KEY SHARE.

Source: PostgreSQL 15, src/backend/parser/analyze.c (transformLockingClause).
"""

from __future__ import annotations

from dataclasses import dataclass, field

from shardforge.sql.bind.query.from_clause import key_of
from shardforge.sql.bind.query.from_items import (
    CteItem,
    FunctionItem,
    JoinItem,
    RangeItem,
    RelationItem,
    SubqueryItem,
    TableItem,
    VirtualItem,
)
from shardforge.sql.bind.row_security import visible_rows
from shardforge.sql.bind.scope import NamespaceEntry, Node, Scope
from shardforge.sql.bind.tree import ColumnId, ColumnRef, Expression, LockRows, Relation
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.types import oids

LOCK_CLAUSES = {
    "LCS_FORKEYSHARE": "FOR KEY SHARE",
    "LCS_FORSHARE": "FOR SHARE",
    "LCS_FORNOKEYUPDATE": "FOR NO KEY UPDATE",
    "LCS_FORUPDATE": "FOR UPDATE",
}
"""The SQL text of each strength of a LockingClause node, from the weakest to the strongest."""
_STRENGTHS = {name: (rank, text) for rank, (name, text) in enumerate(LOCK_CLAUSES.items())}
_POLICIES = {"LockWaitBlock": "block", "LockWaitSkip": "skip", "LockWaitError": "error"}
_RANKS = {"block": 0, "skip": 1, "error": 2}


@dataclass(slots=True, eq=False)
class Locks:
    """The row locks that a SELECT takes.

    `wanted` maps each row key column to (table, strength, wait policy). Rows are locked after the select list is
    computed, so `above` maps each row key column to the output column that carries it there.
    """

    scope: Scope
    wanted: dict[ColumnId, tuple[Table, int, str]] = field(default_factory=dict)
    above: dict[ColumnId, ColumnId] = field(default_factory=dict)

    def add(self, key: ColumnId, table: Table, strength: int, policy: str) -> None:
        """Add a table to lock. If it is requested twice, the stronger request wins."""
        if key in self.wanted:
            _, old_strength, old_policy = self.wanted[key]
            strength = max(strength, old_strength)
            policy = max(policy, old_policy, key=_RANKS.__getitem__)
        self.wanted[key] = (table, strength, policy)
        if key not in self.above:
            self.above[key] = self.scope.shared.new_column()

    def passed_through(self) -> tuple[tuple[ColumnId, Expression], ...]:
        """The row keys as extra outputs of the select list."""
        return tuple((above, ColumnRef(below, oids.BYTEA)) for below, above in self.above.items())

    def wrap(self, relation: Relation) -> Relation:
        """LockRows nodes over `relation`, one for each strength and policy."""
        groups: dict[tuple[int, str], list[tuple[ColumnId, Table]]] = {}
        for key, (table, strength, policy) in self.wanted.items():
            groups.setdefault((strength, policy), []).append((self.above[key], table))
        for (strength, policy), keys in groups.items():
            relation = LockRows(relation, tuple(keys), strength, policy)
        return relation


def _leaves(item: RangeItem | None) -> list[RangeItem]:
    if item is None:
        return []
    if isinstance(item, JoinItem):
        if item.alias is not None:
            return [item]
        return _leaves(item.left) + _leaves(item.right)
    return [item]


def bind_locking(scope: Scope, clauses: list[Node], source: RangeItem | None) -> Locks:
    """The locks of a SELECT's locking clauses."""
    locks = Locks(scope)
    leaves = _leaves(source)
    for each in clauses:
        clause = each["LockingClause"]
        strength, word = _STRENGTHS[clause["strength"]]
        policy = _POLICIES[clause.get("waitPolicy", "LockWaitBlock")]
        if "lockedRels" not in clause:
            for leaf in leaves:
                _lock(scope, locks, leaf, strength, policy, word, named=False)
            continue
        for named in clause["lockedRels"]:
            relation = named["RangeVar"]
            location = relation.get("location", 0)
            if "schemaname" in relation:
                raise scope.shared.error(f"{word} must specify unqualified relation names", "42601", location)
            with_names = (leaf for leaf in leaves if not (isinstance(leaf, SubqueryItem) and leaf.unnamed))
            found = [leaf for leaf in with_names if leaf.alias == relation["relname"]]
            if not found and any(entry.alias == relation["relname"] for entry in scope.namespace):
                raise scope.shared.error(f"{word} cannot be applied to a join", "0A000", location)
            if not found:
                raise scope.shared.error(
                    f'relation "{relation["relname"]}" in {word} clause not found in FROM clause',
                    "42P01",
                    location,
                )
            _lock(scope, locks, found[0], strength, policy, word, named=True, location=location)
    return locks


def _lock(
    scope: Scope,
    locks: Locks,
    item: RangeItem,
    strength: int,
    policy: str,
    word: str,
    *,
    named: bool,
    location: int | None = None,
) -> None:
    if item.nullable and (item.table is not None or isinstance(item, SubqueryItem)):
        raise scope.shared.error(f"{word} cannot be applied to the nullable side of an outer join", "0A000", location)
    if item.table is not None:
        if item.table.query is not None:
            raise scope.shared.error(f'cannot lock rows in materialized view "{item.table.name}"', "42809")
        scope.shared.env.needs.relation(item.table.id, "w")
        if isinstance(item, TableItem):  # a row can be locked only if the UPDATE policies allow it
            row = NamespaceEntry(item.alias, item.columns, item)
            item.policies = [*visible_rows(scope, item.table, row, "w"), *item.policies]
        locks.add(key_of(scope, item), item.table, strength, policy)
        return
    if isinstance(item, SubqueryItem):
        if item.relation_id:
            scope.shared.env.needs.relation(item.relation_id, "w")
        return  # its own query locks the rows
    if isinstance(item, VirtualItem):
        return
    if named:
        kinds = {
            FunctionItem: "a function",
            CteItem: "a WITH query",
            RelationItem: "VALUES",
            JoinItem: "a join",
        }
        raise scope.shared.error(f"{word} cannot be applied to {kinds[type(item)]}", "0A000", location)
