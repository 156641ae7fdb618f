"""Chooses the names under which FROM items and their columns are printed.

An item's name is unique within its query and all enclosing queries, so a qualified column reference is unambiguous
wherever it appears. Column names are made unique within an item in the same way.

Source: PostgreSQL 15, src/backend/utils/adt/ruleutils.c (set_rtable_names, set_using_names, make_colname_unique).
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, Final

from shardforge.sql.bind.environment import UNNAMED_SUBQUERY
from shardforge.sql.bind.meanings import Referent, Resolutions
from shardforge.sql.bind.query.from_items import RangeItem, SubqueryItem
from shardforge.sql.bind.scope import Node, RangeColumn
from shardforge.sql.catalog.relations import SEQUENCE_COLUMNS
from shardforge.sql.stored.chosen_names import NAME_MAX

SUBQUERY_ALIAS: Final = "subquery_without_alias_"
USING_ALIAS: Final = "merged_by_using_"
"""The prefixes of aliases that release 0.5.0 generated. Those aliases are not printed."""


@dataclass(slots=True, eq=False)
class Entry:
    """A FROM item."""

    kind: str
    node: Node
    item: RangeItem
    relation: Any
    """The catalog object that the item references, if any."""
    alias: str | None
    given: list[str]
    """The name that the alias gives to each column, or ""."""
    own: list[str]
    """The names that its columns have without an alias."""
    name: str = ""
    """The item's name; empty for a join without an alias."""
    columns: list[str] = field(default_factory=list)
    sides: tuple[Entry, ...] = ()
    sources: list[tuple[int | None, int | None]] = field(default_factory=list)
    """For each column of a join, its positions in the left and right inputs.

    USING columns come first, and have both.
    """
    using: list[str] = field(default_factory=list)
    reserved: Sequence[str] = ()
    """The names in the USING clauses of the enclosing joins."""

    @property
    def bound(self) -> list[RangeColumn]:
        """The item's columns as the binder knows them."""
        return [column for column in self.item.columns if not column.hidden]


@dataclass(slots=True)
class Level:
    """The names of one query."""

    entries: list[Entry] = field(default_factory=list)
    rows: dict[str, str] = field(default_factory=dict)
    """Maps written to printed names for rows that are not FROM items, such as a statement's target."""
    with_queries: Sequence[str] = ()
    merged: set[str] = field(default_factory=set)
    """Names that no other column may use, because columns merged by USING are printed without a qualifier."""


def _unique(name: str, *taken: Container[str]) -> str:
    found, number = name, 0
    while any(found in some for some in taken):
        number += 1
        suffix = f"_{number}"
        found = name.encode()[: NAME_MAX - len(suffix)].decode(errors="ignore") + suffix
    return found


class RangeNames:
    """The names that are in scope at each query level."""

    def __init__(self, meanings: Resolutions) -> None:
        self._meanings = meanings
        self.levels: list[Level] = []
        self.former_names: Container[str] = ()
        """The aliases that are not printed: see `View.former_names`."""
        self._taken: set[str] = set()
        self._entries: dict[int, Entry] = {}
        """The entries, by id() of their item."""
        self._places: dict[int, tuple[Entry, int]] = {}
        """The entry and position of each column, by its id()."""

    @contextmanager
    def query(
        self, items: Sequence[Node], rows: Iterable[tuple[str, str]] = (), ctes: Sequence[str] = ()
    ) -> Iterator[Level]:
        """Enter a query and name its FROM items. `rows` holds the (written name, preferred name) of its other rows."""
        level, before = Level(with_queries=ctes), set(self._taken)
        for written, preferred in rows:
            level.rows[written] = self._claim(preferred)
        tops = [self._entry(level, item) for item in items]
        unique_using = any(_merges_by_expression(entry) for entry in level.entries)
        for entry in tops:
            self._name_using(level, entry, (), unique_using=unique_using)
        for entry in level.entries:
            self._name_columns(level, entry)
        self.levels.append(level)
        try:
            yield level
        finally:
            self.levels.pop()
            self._taken = before

    def _claim(self, preferred: str) -> str:
        name = _unique(preferred, self._taken)
        self._taken.add(name)
        return name

    def _entry(self, level: Level, wrapped: Node) -> Entry:
        ((kind, node),) = wrapped.items()
        if kind == "RangeTableSample":
            return self._entry(level, node["relation"])
        item, alias = self._meanings.items[id(node)], node.get("alias", {})
        relation = self._meanings.relations.get(id(node))
        entry = Entry(kind, node, item, relation, alias.get("aliasname"), [], [])
        is_renamed = "colnames" in alias and not (relation is not None and f"{entry.alias}()" in self.former_names)
        entry.given = [column.name if is_renamed and column.is_aliased else "" for column in entry.bound]
        if kind == "JoinExpr":
            entry.sides = (self._entry(level, node["larg"]), self._entry(level, node["rarg"]))
            entry.sources = _sources(entry, self._meanings.using[id(node)])
        elif relation is not None:
            entry.own = _columns_of(relation)
            entry.alias = None if entry.alias in self.former_names else entry.alias
        elif isinstance(item, SubqueryItem):
            entry.own = [output.name for output in item.query.outputs]
            if (entry.alias or "").startswith(SUBQUERY_ALIAS):
                entry.alias = UNNAMED_SUBQUERY
        else:
            entry.own = [column.name or _current_name(column) for column in entry.bound]
        preferred = entry.alias or (item.alias if relation is None else relation.name)
        entry.name = "" if preferred is None else self._claim(preferred)
        entry.columns = [""] * len(entry.bound)
        self._entries[id(item)] = entry
        for position, column in enumerate(entry.bound):
            if entry.name or (None not in entry.sources[position] and column.source is None):
                self._places[id(column)] = (entry, position)
        level.entries.append(entry)
        return entry

    def _name_using(self, level: Level, entry: Entry, reserved: Sequence[str], *, unique_using: bool) -> None:
        """Choose the USING names from the top down, because both inputs must use the same name for such a column."""
        entry.reserved = reserved
        for position, sources in enumerate(entry.sources):
            name, is_merged = entry.columns[position], None not in sources
            if is_merged and not name:
                preferred = entry.bound[position].name
                name = entry.columns[position] = _unique(preferred, entry.columns, level.merged, reserved)
                if unique_using:
                    level.merged.add(name)
            if is_merged:
                entry.using.append(name)
            if name and (is_merged or not entry.name):
                for side, source in zip(entry.sides, sources, strict=True):
                    if source is not None:
                        side.columns[source] = name
        for side in entry.sides:
            self._name_using(level, side, [*reserved, *entry.using], unique_using=unique_using)

    def _name_columns(self, level: Level, entry: Entry) -> None:
        if entry.sides:
            left, right = (side.columns for side in entry.sides)
            entry.own = [right[b or 0] if a is None else left[a] for a, b in entry.sources]
        if not entry.name:
            entry.columns = entry.own
            return
        taken = set(entry.columns)
        known = [bool(column.name) for column in entry.bound]
        # On a clash, rename the column added later.
        for position in sorted(range(len(known)), key=lambda position: not known[position]):
            if not entry.columns[position]:
                preferred = entry.given[position] or entry.own[position]
                entry.columns[position] = _unique(preferred, taken, level.merged, entry.reserved)
                taken.add(entry.columns[position])

    def entry_of(self, node: Node) -> Entry:
        """The entry for a node of a FROM clause. `node` is the inner dict, without the wrapper that names its type."""
        return self._entries[id(self._meanings.items[id(node)])]

    def row(self, referent: Referent) -> str:
        """The printed name of the item that a name refers to."""
        entry, written = self._entries.get(id(referent.visible.item)), referent.visible.alias or ""
        if entry is not None:
            return entry.name
        return next((level.rows[written] for level in reversed(self.levels) if written in level.rows), written)

    def column(self, referent: Referent) -> tuple[str, str]:
        """The printed (item name, column name) of a column. The item name is empty for a merged column."""
        assert referent.column is not None, "it is no whole row"
        column: RangeColumn | None = referent.column
        while column is not None and id(column) not in self._places:
            column = column.source
        if column is None:
            return self.row(referent), _current_name(referent.column)
        entry, position = self._places[id(column)]
        return entry.name, entry.columns[position]

    def is_with_query(self, name: str) -> bool:
        """Whether a WITH query shadows the relation of that name."""
        return any(name in level.with_queries for level in self.levels)


def _current_name(column: RangeColumn) -> str:
    return column.name if column.origin is None else column.origin[1].name


def _columns_of(relation: Any) -> list[str]:
    columns = getattr(relation, "columns", None)
    if columns is None:
        return [name for name, _ in SEQUENCE_COLUMNS]
    return [column.name for column in columns if not column.dropped and not column.hidden]


def _sources(join: Entry, using: Sequence[str]) -> list[tuple[int | None, int | None]]:
    left, right = ([column.name for column in side.bound] for side in join.sides)
    return [
        *((left.index(name), right.index(name)) for name in using),
        *((position, None) for position, name in enumerate(left) if name not in using),
        *((None, position) for position, name in enumerate(right) if name not in using),
    ]


def _merges_by_expression(entry: Entry) -> bool:
    """Whether a join without a name has a column that belongs to neither side, as after FULL JOIN ... USING."""
    pairs = zip(entry.sources, entry.bound, strict=False)
    return not entry.name and any(None not in sources and column.source is None for sources, column in pairs)
