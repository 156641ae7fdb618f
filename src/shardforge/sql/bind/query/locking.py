"""Binds the locking clauses FOR UPDATE, NO KEY UPDATE, SHARE and KEY SHARE.

A clause also covers the tables of the subqueries and views in FROM, which inherit it while they are bound. If such a
query only joins, filters and projects, its locks then move up to the enclosing SELECT. So, as in PostgreSQL, only the
rows that pass the enclosing joins, conditions and LIMIT are locked.

Source: PostgreSQL 15, src/backend/parser/analyze.c (transformLockingClause).
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace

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
from shardforge.sql.bind.tree import ColumnId, ColumnRef, Expression, LockRows, Project, Relation
from shardforge.sql.bind.walk import columns_of, has, is_volatile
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
    computed, so `above` maps each row key column to the output column that carries it there. `nullable` holds
    `LockRows.nullable` for each strength and policy.
    """

    scope: Scope
    wanted: dict[ColumnId, tuple[Table, int, str]] = field(default_factory=dict)
    above: dict[ColumnId, ColumnId] = field(default_factory=dict)
    nullable: dict[tuple[int, str], list[ColumnId]] = field(default_factory=dict)

    def add(self, key: ColumnId, table: Table, strength: int, policy: str) -> None:
        """Add a table to lock. If it is requested twice, the stronger request wins."""
        if key in self.wanted:
            _, old_strength, old_policy = self.wanted[key]
            strength = max(strength, old_strength)
            policy = max(policy, old_policy, key=_RANKS.__getitem__)
        self.wanted[key] = (table, strength, policy)
        if key not in self.above:
            self.above[key] = self.scope.shared.new_column()

    def add_nullable(self, columns: Sequence[ColumnId], strength: int, policy: str) -> None:
        """Record the columns of a covered item that is on the nullable side of an outer join."""
        if columns:
            self.nullable.setdefault((strength, policy), []).extend(columns)

    def passed_through(self) -> tuple[tuple[ColumnId, Expression], ...]:
        """The row keys as extra outputs of the select list."""
        return tuple((above, ColumnRef(below, oids.BYTEA)) for below, above in self.above.items())

    def wrap(self, relation: Relation) -> Relation:
        """LockRows nodes over `relation`, one for each strength and policy."""
        groups: dict[tuple[int, str], list[tuple[ColumnId, Table]]] = {}
        for key, (table, strength, policy) in self.wanted.items():
            groups.setdefault((strength, policy), []).append((self.above[key], table))
        for group in dict.fromkeys((*groups, *self.nullable)):
            relation = LockRows(relation, tuple(groups.get(group, ())), *group, tuple(self.nullable.get(group, ())))
        return relation


def first_clause(select: Node) -> str:
    """The SQL text of a SELECT's first locking clause, for error messages."""
    return LOCK_CLAUSES[select["lockingClause"][0]["LockingClause"]["strength"]]


def _items(item: RangeItem | None) -> list[RangeItem]:
    """All items of a FROM clause. A join follows its members, which a clause covers even if the join has an alias."""
    if isinstance(item, JoinItem):
        return [*_items(item.left), *_items(item.right), item]
    return [] if item is None else [item]


def bind_locking(scope: Scope, clauses: list[Node], source: RangeItem | None) -> Locks:
    """The locks of a SELECT's locking clauses."""
    locks = Locks(scope)
    items = _items(source)
    for each in clauses:
        clause = each["LockingClause"]
        strength, word = _STRENGTHS[clause["strength"]]
        policy = _POLICIES[clause.get("waitPolicy", "LockWaitBlock")]
        if "lockedRels" not in clause:
            for item in items:
                _lock(scope, locks, item, strength, policy, word, named=False)
            continue
        for named in clause["lockedRels"]:
            relation = named["RangeVar"]
            location = relation.get("location", 0)
            if "schemaname" in relation:
                raise scope.shared.error(f"{word} must specify unqualified relation names", "42601", location)
            with_names = (item for item in items if not (isinstance(item, SubqueryItem) and item.unnamed))
            found = [item for item in with_names if item.alias == relation["relname"]]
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
    if item.table is not None:
        if item.table.query is not None and scope.shared.env.runs:
            raise scope.shared.error(f'cannot lock rows in materialized view "{item.table.name}"', "42809")
        scope.shared.env.needs.relation(item.table.id, "w")
        if isinstance(item, TableItem):  # a row can be locked only if the UPDATE policies allow it
            row = NamespaceEntry(item.alias, item.columns, item)
            item.policies = [*visible_rows(scope, item.table, row, "w"), *item.policies]
        key = key_of(scope, item)
        locks.add(key, item.table, strength, policy)
        locks.add_nullable([key] if item.nullable else [], strength, policy)
        return
    if isinstance(item, SubqueryItem):
        if item.relation_id:
            scope.shared.env.needs.relation(item.relation_id, "w")
        has_locks = has(item.query.root, LockRows)
        is_merged = _take_locks(locks, item)
        if item.nullable and (has_locks or not is_merged):
            locks.add_nullable(columns_of(item.query.root), strength, policy)
        return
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


def _take_locks(locks: Locks, item: SubqueryItem) -> bool:
    """Move a subquery's inherited locks to `locks`, if PostgreSQL merges it into its parent. Return whether it does."""
    root, inherited = item.query.root, []
    while isinstance(root, LockRows):
        inherited.append(root)
        root = root.input
    if item.barrier or item.has_own_locks or not isinstance(root, Project) or is_volatile(root.outputs):
        return False
    item.query = replace(item.query, root=root)
    for one in reversed(inherited):
        for key, table in one.keys:
            locks.add(key, table, one.strength, one.policy)
        locks.add_nullable(one.nullable, one.strength, one.policy)
    return True
