"""Resolves INSERT, UPDATE and DELETE on views to the underlying table, mapping the view's column names.

`view_columns` determines which views are updatable. If a view has an INSTEAD OF trigger for the statement, the view's
own rows are the target, and the trigger functions make the actual changes.

Source: PostgreSQL 15, src/backend/rewrite/rewriteHandler.c (rewriteTargetView).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from dataclasses import replace as replace_fields
from typing import Final, NamedTuple

from msgspec.structs import replace

from shardforge.sql.bind.definitions import select_of
from shardforge.sql.bind.dispatch import bind_in
from shardforge.sql.bind.dml.set_clause import bind_set_clause
from shardforge.sql.bind.dml.view_columns import (
    columns_read,
    names_below,
    plain_name,
    sources,
    updatable_base,
    visible_columns,
    with_domain_defaults,
    with_view_defaults,
)
from shardforge.sql.bind.expressions.casts import coerce_boolean
from shardforge.sql.bind.known_columns import known_row, source_row
from shardforge.sql.bind.query.from_clause import require_unrestricted
from shardforge.sql.bind.scope import NamespaceEntry, Node, RangeColumn, Scope
from shardforge.sql.bind.tables import with_identities
from shardforge.sql.bind.tree import AllowedRows, BooleanTest, Expression, Filter, Relation, RowTest
from shardforge.sql.bind.walk import conjunction
from shardforge.sql.catalog.descriptors import Column, Table, View

NOT_STORED: Final = 0
"""The column id given to view columns that are not columns of the table."""


class ViewCondition(NamedTuple):
    """A view's WHERE condition. With `barrier`, no function may see a row that fails it."""

    condition: Expression
    barrier: bool


def filtered_by_views(relation: Relation, conditions: Sequence[ViewCondition]) -> Relation:
    """The rows of a relation that pass the conditions of views."""
    for condition, barrier in conditions:
        relation = AllowedRows(Filter(relation, condition)) if barrier else Filter(relation, condition)
    return relation


@dataclass(frozen=True, slots=True)
class ChangeTarget:
    """A DML target: a table or a view with INSTEAD OF triggers, and the views above it, innermost first."""

    table: Table
    named: Table
    """`table` with the name and columns that the statement uses. The column ids are those of `table`."""
    alias: str
    views: tuple[View, ...] = ()
    triggered: View | None = None
    """The view with INSTEAD OF triggers that `table` represents, if any."""

    def _levels(self) -> Iterable[tuple[View, Table | View]]:
        """The views, each with the relation below it."""
        return zip(self.views, (self.triggered or self.table, *self.views), strict=False)

    def note(self, scope: Scope, attnums: Iterable[int], right: str) -> None:
        """Require a privilege on the table columns `attnums`, at each level of views.

        The user needs it on the outermost view, and each view's owner needs it on the relation below that view.
        """
        changed, needs = set(attnums), scope.shared.env.needs
        levels: list[tuple[Table | View, Table]] = [(self.table, self.table)]
        for view in self.views:
            levels.append((view, _renamed(view, *levels[-1])))
        with ExitStack() as inside:
            for relation, named in reversed(levels):
                shown = [column for column in relation.columns if isinstance(relation, Table) or not column.dropped]
                for own, column in zip(shown, named.columns, strict=True):
                    if column.id in changed:
                        needs.column(relation.id, own.id, right)
                if isinstance(relation, View):
                    inside.enter_context(needs.in_view(relation))

    def note_reads(self, scope: Scope) -> None:
        """If the statement reads the outermost view, require each view's owner to have SELECT on what it reads."""
        needs = scope.shared.env.needs
        if not self.views or not needs.reads(self.views[-1].id):
            return
        for view, below in self._levels():
            with needs.in_view(view):
                needs.relation(below.id, "r")
                for column in columns_read(view, below):
                    needs.column(below.id, column.id)

    def check_written(self, names: Iterable[str], verb: str) -> None:
        """Check that these columns of the outermost view are writable. Raises: 0A000, 42601."""
        if self.views:
            known = {column.name for column in self.named.columns}
            names_below(self.views[::-1], self.table, [name for name in names if name in known], verb)

    def defaulted(self) -> list[Column]:
        """The table's columns with the defaults that an INSERT through the views gives them."""
        return with_view_defaults(self.views[::-1], self.table)

    def assigned(self) -> Table:
        """`named`, with the defaults that `SET column = DEFAULT` uses. For a view, only the outermost view's count."""
        if not self.views:
            return self.named
        pairs = zip(self.named.columns, self.views[-1].columns, strict=True)
        return replace(self.named, columns=tuple(replace(column, default=own.default) for column, own in pairs))

    def bind_assignments(self, scope: Scope, items: list[Node]) -> tuple[tuple[int, Expression], ...]:
        """Bind a SET list, and require the UPDATE privilege on its columns."""
        self.check_written((entry["ResTarget"]["name"] for entry in items), "UPDATE")
        assignments = bind_set_clause(scope, self.assigned(), items, self.alias)
        self.note(scope, [attnum for attnum, _ in assignments], "w")
        return assignments

    def shown(self, scope: Scope, row: NamespaceEntry) -> NamespaceEntry:
        """A row of the table with the columns and names that the statement sees: the outermost view's, if any."""
        for view, below in self._levels():
            row, _ = _project_through_view(scope, view, below, row)
        return known_row(scope.shared.definition, self.views[-1] if self.views else self.table, row)

    def conditions(self, scope: Scope, row: NamespaceEntry) -> list[ViewCondition]:
        """The WHERE conditions of the views, the innermost first."""
        found = []
        for view, below in self._levels():
            row, condition = _project_through_view(scope, view, below, row)
            if condition is not None:
                found.append(ViewCondition(condition, barrier=False))
            if found and view.has_option("security_barrier"):  # a barrier without WHERE still protects the views below
                found[-1] = found[-1]._replace(barrier=True)
        return found

    def visibility_tests(self, scope: Scope, row: NamespaceEntry, policies: tuple[RowTest, ...]) -> tuple[RowTest, ...]:
        """Tests that an existing row is hidden neither by the table's `policies` nor by a barrier view."""
        barriers = [at for at, view in enumerate(self.views) if view.has_option("security_barrier")]
        if not barriers:
            return policies
        guarded = replace_fields(self, views=self.views[: barriers[-1] + 1])
        message = f'conflicting row is not visible through security barrier view "{guarded.views[-1].name}"'
        # Combine them into one test, because a view's condition must not see a row that failed an earlier one.
        conditions = [test.condition for test in policies] + [one.condition for one in guarded.conditions(scope, row)]
        passed = conjunction([BooleanTest(condition, "true", negated=False) for condition in conditions])
        return () if passed is None else (RowTest(message, passed),)

    def check_options(self, scope: Scope, row: NamespaceEntry) -> tuple[RowTest, ...]:
        """The tests of WITH CHECK OPTION for a new row. A CASCADED option covers the views below too."""
        checks: list[RowTest] = []
        inner: list[RowTest] = []
        for view, below in self._levels():
            row, condition = _project_through_view(scope, view, below, row)
            message = f'new row violates check option for view "{view.name}"'
            view_tests = [] if condition is None else [RowTest(message, condition, "44000")]
            if view.check_option == "cascaded":
                checks = [*inner, *view_tests]
            elif view.check_option:
                checks += view_tests
            inner += view_tests
        return tuple(checks)


_EVENTS: Final = {"INSERT": "i", "UPDATE": "u", "DELETE": "d"}
_RIGHTS: Final = {"INSERT": "a", "UPDATE": "w", "DELETE": "d"}


def target_of(scope: Scope, found: Table | View, alias: str, verb: str) -> ChangeTarget:
    """Resolve a relation to a DML target. Raises: 55000 for a view that is not updatable."""
    views: list[View] = []
    relation = found
    needs, right = scope.shared.env.needs, _RIGHTS[verb]
    needs.relation(found.id, right)
    if isinstance(found, View):
        require_unrestricted(scope, found)
    stored = scope.shared.env.defines  # a rule or routine body reaches the underlying table only when it runs
    while isinstance(relation, View) and not stored and not relation.fires_instead(_EVENTS[verb]):
        views.insert(0, with_domain_defaults(scope.shared.catalog, relation))
        relation = updatable_base(scope.shared.catalog, relation, verb)
        with needs.in_view(views[0]):
            needs.relation(relation.id, right)
    if isinstance(relation, View) or relation.bound is None:
        return through_views(relation, views, alias)
    return replace_fields(through_views(with_identities(scope.shared.catalog, relation), views, alias), table=relation)


def through_views(relation: Table | View, views: Sequence[View], alias: str) -> ChangeTarget:
    """The target for a relation that is accessed through `views`, innermost first."""
    table = named = relation.as_table() if isinstance(relation, View) else relation
    for view, below in zip(views, (relation, *views), strict=False):
        named = _renamed(view, below, named)
    return ChangeTarget(table, named, alias, tuple(views), relation if isinstance(relation, View) else None)


def _renamed(view: View, below: Table | View, named: Table) -> Table:
    """A copy of the table `named` that has the view's name and columns.

    A view column that is a column of the table keeps that column's id. A computed one gets `NOT_STORED`.
    """
    known, plain = {column.name: column for column in visible_columns(named)}, sources(view, below)
    columns = []
    for column in view.columns:
        source = known[plain[column.name]] if column.name in plain else replace(column, id=NOT_STORED)
        columns.append(replace(source, name=column.name, default=column.default or source.default))
    return replace(named, name=view.name, columns=tuple(columns))


def _project_through_view(
    scope: Scope, view: View, below: Table | View, row: NamespaceEntry
) -> tuple[NamespaceEntry, Expression | None]:
    """Project an underlying row through a view. Returns the view's row and its WHERE condition."""
    select = select_of(view)
    inner, columns, condition = source_row(select, below, row), [], None
    with scope.inside(view, inner), scope.shared.env.needs.in_view(view):
        for column, item in zip(view.columns, select.get("targetList", []), strict=True):
            plain = next((c for c in inner.columns if c.name == plain_name(item)), None)
            if plain is not None:
                range_column = RangeColumn(column.name, plain.type, plain.typmod, row.item, plain.table, plain.attnum)
                range_column.source = plain
            else:
                bound = bind_in(scope, item["ResTarget"]["val"], "select")
                range_column = RangeColumn(column.name, bound.type, bound.typmod, row.item, expression=bound)
            range_column.right = (view.id, column.id)
            columns.append(range_column)
        if "whereClause" in select:
            condition = coerce_boolean(scope, bind_in(scope, select["whereClause"], "where"), "WHERE", None)
    return NamespaceEntry(row.alias, columns, row.item, row_type=view.type_oid), condition
