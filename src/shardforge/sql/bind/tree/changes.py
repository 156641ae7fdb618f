"""Defines the bound tree's DML nodes, with the expressions that they store, check, index and return.

A row is described by a map from attnums to column ids, such as `Insert.row`. An expression "over `row`" references
those ids, and is evaluated on that row's values.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import field

from shardforge.sql.bind.tree.expressions import ColumnId, Const, Expression, Param
from shardforge.sql.bind.tree.node import tree_node
from shardforge.sql.bind.tree.relations import Cte, OutputColumn, Query, Relation
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index


@tree_node
class RowTest:
    """A test of a written row, from row security or from a view's check option.

    The condition must be true, or the statement fails.
    """

    message: str
    condition: Expression
    sqlstate: str = "42501"


@tree_node
class ConflictClause:
    """ON CONFLICT. Empty `arbiters` means any unique index. `assignments` is None for DO NOTHING.

    `existing` and `excluded` map attnums to the column ids that `assignments` and `where` use for the existing row and
    the proposed row.
    """

    arbiters: tuple[Index, ...]
    assignments: tuple[tuple[int, Expression], ...] | None
    where: Expression | None
    existing: Mapping[int, ColumnId] = field(default_factory=dict)
    excluded: Mapping[int, ColumnId] = field(default_factory=dict)
    assumed: Mapping[int, tuple[tuple[Param, Const], ...]] = field(default_factory=dict)
    """Index id -> the parameter values required for it to be an arbiter.

    For example, `WHERE kind = $1` matches a partial index on `kind = 'a'` only if $1 is 'a'.
    """
    null_paths: tuple[tuple[int, frozenset[tuple[int, ...]]], ...] = ()
    """Like `Insert.null_paths`, for the values of `assignments`."""
    visible: tuple[RowTest, ...] = ()
    """Tests that the existing row is visible to the statement, over `existing`."""
    met: tuple[RowTest, ...] = ()
    """Tests that the statement is allowed to update the existing row."""
    updated: tuple[RowTest, ...] = ()
    """Tests of the row that DO UPDATE produces, over the statement's `row`."""
    replaced: Mapping[int, ColumnId] = field(default_factory=dict)
    """The column ids of the replaced row for RETURNING. Empty if RETURNING does not read it."""


@tree_node
class Insert:
    """INSERT. `source` yields `source_columns`, one for each attnum in `targets`, already cast.

    `defaults` has an expression for each column outside `targets` that has a default. Generated columns are in
    `generated`, over the ids in `row`. `row` maps attnums to the column ids of the stored row, which RETURNING also
    uses.

    In a MERGE, extra `source_columns` carry the source values that RETURNING reads. A COPY with the DEFAULT option also
    has `defaults` for its `targets`.
    """

    table: Table
    source: Relation
    source_columns: tuple[ColumnId, ...]
    targets: tuple[int, ...]
    defaults: tuple[tuple[int, Expression], ...]
    row: Mapping[int, ColumnId]
    generated: tuple[tuple[int, Expression], ...] = ()
    checks: tuple[tuple[str, Expression], ...] = ()
    """(constraint name, condition over `row`)."""
    index_expressions: Mapping[int, tuple[Expression | None, ...]] = field(default_factory=dict)
    """Index id -> its key expressions over `row` (None for plain columns)."""
    index_predicates: Mapping[int, Expression] = field(default_factory=dict)
    conflict: ConflictClause | None = None
    returning: tuple[OutputColumn, ...] | None = None
    returning_expressions: tuple[Expression, ...] = ()
    check_options: tuple[RowTest, ...] = ()
    """WITH CHECK OPTION of the views that it writes through, over `row`."""
    condition: Expression | None = None
    """COPY's WHERE condition, over `row`. Rows that fail it are skipped."""
    tests: tuple[RowTest, ...] = ()
    """The row security tests of each new row, over `row`."""
    fills: bool = False
    """Whether it fills the table of CREATE TABLE AS or REFRESH. An outer join can then store NULL in any domain."""
    null_paths: tuple[tuple[int, frozenset[tuple[int, ...]]], ...] = ()
    """By attnum, the parts of a new value that already have their domains, so that a NULL there is not rejected.

    Each part is a path of field offsets (`expressions/domain_nulls.py`).
    """


@tree_node
class Update:
    """UPDATE. `source` yields the rows to change, and `assignments` are expressions over its columns.

    Those columns are `key` (attnum 0), `old` (attnum -> column id, for all stored columns) and the columns from FROM. A
    row that the source yields twice is updated once, except for a view's rows, which have no `key`.
    """

    table: Table
    source: Relation
    key: ColumnId | None
    old: Mapping[int, ColumnId]
    assignments: tuple[tuple[int, Expression], ...]
    row: Mapping[int, ColumnId]
    generated: tuple[tuple[int, Expression], ...] = ()
    checks: tuple[tuple[str, Expression], ...] = ()
    index_expressions: Mapping[int, tuple[Expression | None, ...]] = field(default_factory=dict)
    index_predicates: Mapping[int, Expression] = field(default_factory=dict)
    returning: tuple[OutputColumn, ...] | None = None
    returning_expressions: tuple[Expression, ...] = ()
    check_options: tuple[RowTest, ...] = ()
    """WITH CHECK OPTION of the views that it writes through, over `row`."""
    tests: tuple[RowTest, ...] = ()
    """The row security tests of each changed row, over `row`."""
    met: tuple[RowTest, ...] = ()
    """In a MERGE, the row security tests that each row must pass before it is updated, over `old`."""
    implied: frozenset[int] = frozenset()
    """The attnums in `assignments` that come from a trigger inlined into the statement (`routines/stamps.py`)."""
    null_paths: tuple[tuple[int, frozenset[tuple[int, ...]]], ...] = ()
    """Like `Insert.null_paths`, for the values of `assignments`."""


@tree_node
class Delete:
    """DELETE. `source` yields `key`, `row` (attnum -> column id, for all stored columns) and the columns from USING.

    A view's rows have no `key`.
    """

    table: Table
    source: Relation
    key: ColumnId | None
    row: Mapping[int, ColumnId]
    index_expressions: Mapping[int, tuple[Expression | None, ...]] = field(default_factory=dict)
    index_predicates: Mapping[int, Expression] = field(default_factory=dict)
    returning: tuple[OutputColumn, ...] | None = None
    returning_expressions: tuple[Expression, ...] = ()
    met: tuple[RowTest, ...] = ()
    """In a MERGE, the row security tests that each row must pass before it is deleted, over `row`."""


@tree_node
class Merge:
    """MERGE. `merged` yields the source rows joined with their matching target rows.

    Its column `which` holds the position of the WHEN clause that applies to the row. Each of `changes` reads only the
    rows for its own clause.
    """

    table: Table
    merged: Cte
    changes: tuple[Insert | Update | Delete, ...]
    key: ColumnId
    which: ColumnId
    places: tuple[int, ...]
    """The position of the WHEN clause of each of `changes`."""
    changing: tuple[int, ...]
    """The positions of the clauses that update or delete."""
    returning: tuple[OutputColumn, ...] | None = None
    """The output columns, which each of `changes` returns in the same shape."""


Change = Insert | Update | Delete | Merge
BoundStatement = Query | Change
"""A bound query or DML statement.

With data-modifying CTEs, a SELECT is a Query whose root is a With. Sequences are accessed through functions (nextval),
not through nodes.
"""
