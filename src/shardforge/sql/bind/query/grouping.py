"""Builds GROUP BY keys and grouping sets, and rewrites the expressions above the grouping to use them.

After grouping, an expression can use the group keys, aggregates, and columns that functionally depend on the keys
(through a table's primary key). `Regrouping` replaces the first two by their output columns, adds the third as extra
keys, and rejects any other column.

Source: PostgreSQL 15, src/backend/parser/parse_agg.c (parseCheckAggregates, check_ungrouped_columns,
expand_grouping_sets), parse_clause.c (transformGroupClause).
"""

from __future__ import annotations

import itertools
from dataclasses import is_dataclass, replace
from typing import TYPE_CHECKING, Any, cast

from shardforge.sql.bind.equality import same
from shardforge.sql.bind.scope import RangeColumn, Scope
from shardforge.sql.bind.tree import (
    Aggregate,
    Call,
    ColumnId,
    ColumnRef,
    Expression,
    ProjectSet,
    Relation,
    Subquery,
)
from shardforge.sql.bind.walk import EXPRESSIONS, field_names, has_set, nodes, references
from shardforge.sql.catalog.bindings import Binding, Sort
from shardforge.sql.catalog.relations import VirtualTable

if TYPE_CHECKING:
    from shardforge.sql.bind.query.targets import Target

MAX_SETS = 4096


class Keys:
    """The distinct GROUP BY expressions, in order."""

    def __init__(self) -> None:
        self.expressions: list[Expression] = []
        self._entries: dict[int, Target] = {}
        """The select list entry by which each key was named, by the key's offset."""

    def add(self, target: Target, *, listed: bool) -> int:
        """Add an expression as a key if needed, and return its offset. `listed` is set for a select list entry.

        Equal expressions normally share a key. There are two exceptions, in which the key belongs to `target` alone.
        One is a constant: a grouping set without the key turns the key into NULL, which must not affect the same
        constant elsewhere. The other is the second of two equal select list entries, because other grouping sets might
        use it.
        """
        if target.key is not None:
            return target.key
        is_exclusive = _is_constant(target.expression)
        for offset, known in enumerate(self.expressions):
            if not is_exclusive and same(known, target.expression):
                if not listed or self._entries.get(offset, target) is target:
                    return offset
                is_exclusive = True
        self.expressions.append(target.expression)
        offset = len(self.expressions) - 1
        if listed:
            self._entries[offset] = target
        if is_exclusive:
            target.key = offset
        return offset


Set = tuple[int, ...]


def rollup(parts: list[Set]) -> list[Set]:
    """The grouping sets of ROLLUP. For example, ROLLUP (a, b) gives (a, b), (a) and ()."""
    return [tuple(itertools.chain(*parts[:n])) for n in range(len(parts), -1, -1)]


def cube(parts: list[Set]) -> list[Set]:
    """The grouping sets of CUBE, which are all subsets of `parts`."""
    found = []
    for mask in range(2 ** len(parts) - 1, -1, -1):
        chosen = [part for i, part in enumerate(parts) if mask & (1 << (len(parts) - 1 - i))]
        found.append(tuple(itertools.chain(*chosen)))
    return found


def combine(items: list[list[Set]], *, distinct: bool) -> list[Set]:
    """The cross product of the GROUP BY items' sets, each without repeated keys."""
    sets = [tuple(dict.fromkeys(itertools.chain(*choice))) for choice in itertools.product(*items)]
    if distinct:
        unique: dict[frozenset[int], Set] = {}
        for each in sets:
            unique.setdefault(frozenset(each), each)
        sets = list(unique.values())
    return sets


class Regrouping:
    """Rewrites expressions over the ungrouped rows into expressions over the groups."""

    def __init__(self, scope: Scope, keys: list[Expression], sets: list[Set] | None) -> None:
        self.scope = scope
        self.keys = [(scope.shared.new_column(), key) for key in keys]
        self.sets = sets
        self._plain = {key.column: column for column, key in reversed(self.keys) if isinstance(key, ColumnRef)}
        self._complex = [(c, key) for c, key in self.keys if not isinstance(key, ColumnRef) and not _is_constant(key)]
        self._extra: dict[ColumnId, ColumnId] = {}
        self._made: set[ColumnId] = {column for column, _ in self.keys}
        self._common = self._common_keys()
        self._kept = scope.window_columns() | scope.aggregates.keys() | scope.grouping.keys()
        self._depth = 0
        self._detail = ""
        """The DETAIL of the error for an ungrouped column."""

    def _common_keys(self) -> set[ColumnId]:
        """The keys that are simple column references and occur in every grouping set."""
        offsets = set(range(len(self.keys))).intersection(*(self.sets or ()))
        keys = (self.keys[offset][1] for offset in offsets)
        return {key.column for key in keys if isinstance(key, ColumnRef)}

    def target(self, target: Target) -> Expression:
        """Rewrite a select list entry over the groups."""
        if target.key is None:
            return cast("Expression", self.apply(target.expression))
        column, key = self.keys[target.key]
        return ColumnRef(column, key.type, key.typmod)

    def apply(self, value: Any) -> Any:
        """Rewrite `value`, an expression or a tuple that contains expressions, over the groups."""
        if isinstance(value, tuple):
            if not value:
                return value
            items = tuple(self.apply(item) for item in value)
            return items if any(a is not b for a, b in zip(items, value, strict=True)) else value
        if isinstance(value, ColumnRef):
            return self._reference(value)
        if not is_dataclass(value) or isinstance(value, (VirtualTable, type)):
            return value
        if isinstance(value, EXPRESSIONS):
            for column, key in self._complex:
                if same(key, value):
                    return ColumnRef(column, key.type, key.typmod)
        if isinstance(value, Subquery):
            return self._subquery(value)
        updates = {}
        for name in field_names(type(value)) or ():
            inner = getattr(value, name)
            if isinstance(inner, tuple) or is_dataclass(inner):
                changed = self.apply(inner)
                if changed is not inner:
                    updates[name] = changed
        return replace(value, **updates) if updates else value

    def check_direct(self, arguments: tuple[Expression, ...]) -> None:
        """Check that an ordered-set aggregate's direct arguments are constant within a group. Raises: 42803."""
        self._detail = "Direct arguments of an ordered-set aggregate must use only grouped columns."
        found, self._detail = self.apply(arguments), ""
        if found is not arguments and self.sets is not None and len(self.sets) > 1:
            raise self.scope.shared.unsupported("a column before WITHIN GROUP with grouping sets")

    def _subquery(self, value: Subquery) -> Subquery:
        self._depth += 1
        query = self.apply(value.query)
        self._depth -= 1
        test = None if value.test is None else self.apply(value.test)
        if query is value.query and test is value.test:
            return value
        used = references(query)
        outer = [c for c in value.outer if c in used and c not in self.scope.own]
        outer += [c for c in sorted(used & self._made) if c not in outer]
        return replace(value, query=query, test=test, outer=tuple(outer))

    def _reference(self, reference: ColumnRef) -> ColumnRef:
        column = reference.column
        key = self._plain.get(column) or self._extra.get(column)
        if key is not None:
            return ColumnRef(key, reference.type, reference.typmod)
        if column in self._kept:
            return reference
        owned = self.scope.own.get(column)
        if owned is None:
            return reference
        if self._is_dependent_on_keys(owned):
            key_column = self.scope.shared.new_column()
            self._extra[column] = key_column
            self._made.add(key_column)
            self.keys.append((key_column, ColumnRef(column, reference.type, reference.typmod)))
            if self.sets is not None:
                offset = len(self.keys) - 1
                self.sets = [(*each, offset) for each in self.sets]
            return ColumnRef(key_column, reference.type, reference.typmod)
        name = owned.name if owned.item.alias is None else f"{owned.item.alias}.{owned.name}"
        if self._depth:
            message = f'subquery uses ungrouped column "{name}" from outer query'
        else:
            message = f'column "{name}" must appear in the GROUP BY clause or be used in an aggregate function'
        location = self.scope.shared.location_of(reference)
        raise self.scope.shared.error(message, "42803", location, detail=self._detail)

    def _is_dependent_on_keys(self, column: RangeColumn) -> bool:
        """Whether the keys include the primary key of the column's table."""
        table = column.item.table
        if table is None or not table.indexes:
            return False
        primary = next((index for index in table.indexes if index.is_primary_key and index.unique), None)
        if primary is None:
            return False
        primary_attnums = {part.column_id for part in primary.columns}
        grouped_attnums = {
            self.scope.own[c].attnum
            for c in self._common
            if c in self.scope.own and self.scope.own[c].item is column.item
        }
        if not primary_attnums <= grouped_attnums:
            return False
        self.scope.shared.definition.record(Binding(Sort.CONSTRAINT, (), (table.type_oid,), oid=primary.constraint_oid))
        used_constraints = self.scope.shared.env.grouping_keys
        if used_constraints is not None:
            used_constraints.add(primary.constraint_oid)
        return True

    def relation(self, below: Relation) -> Aggregate:
        """The Aggregate node; call it when all expressions have been rewritten."""
        scope = self.scope
        grouping = [(column, tuple(self._offset(arg) for arg in args)) for column, args in scope.grouping.items()]
        if any(has_set(key) for _, key in self.keys):
            below = self._expand_keys(below)
        return Aggregate(
            below,
            tuple(self.keys),
            tuple(scope.aggregates.items()),
            None if self.sets is None else tuple(self.sets),
            tuple(grouping),
            len(self._extra),
        )

    def _expand_keys(self, below: Relation) -> ProjectSet:
        """Expand set-returning keys below the grouping, and pass through the other columns that it needs."""
        outputs: list[tuple[ColumnId, Expression]] = []
        for position, (column, key) in enumerate(self.keys):
            if has_set(key):
                expanded = self.scope.shared.new_column()
                outputs.append((expanded, key))
                self.keys[position] = (column, ColumnRef(expanded, key.type, key.typmod))
        passed = {
            part.column: part
            for part in nodes((self.keys, tuple(self.scope.aggregates.values())))
            if isinstance(part, ColumnRef) and part.column in self.scope.own
        }
        outputs += [(c, ColumnRef(c, part.type, part.typmod)) for c, part in passed.items()]
        return ProjectSet(below, tuple(outputs))

    def _offset(self, argument: Expression) -> int:
        for offset, (_, key) in enumerate(self.keys[: len(self.keys) - len(self._extra)]):
            if same(key, argument):
                return offset
        raise self.scope.shared.error(
            "arguments to GROUPING must be grouping expressions of the associated query level",
            "42803",
        )


def _is_constant(expression: Expression) -> bool:
    """Whether an expression has the same value for every row and at any time."""
    return not any(
        isinstance(part, (ColumnRef, Subquery)) or (isinstance(part, Call) and (part.volatile != "i" or part.retset))
        for part in nodes(expression)
    )
