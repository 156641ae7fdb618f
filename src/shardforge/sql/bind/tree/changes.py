"""The bound tree's changes: INSERT, UPDATE and DELETE, with what is stored, checked, indexed and returned."""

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
    """ON CONFLICT. `arbiters` empty: any unique index. `assignments` None: DO NOTHING.

    `existing` and `excluded` give the column ids that assignments and `where` use for the row in the table and
    the row proposed: attnum -> column id.
    """

    arbiters: tuple[Index, ...]
    assignments: tuple[tuple[int, Expression], ...] | None
    where: Expression | None
    existing: Mapping[int, ColumnId] = field(default_factory=dict)
    excluded: Mapping[int, ColumnId] = field(default_factory=dict)
    assumed: Mapping[int, tuple[tuple[Param, Const], ...]] = field(default_factory=dict)
    """Index id -> what parameters have to be for it to be an arbiter: `WHERE kind = $1` names the index that is partial
    by `kind = 'a'` when $1 is 'a'."""
    null_paths: tuple[tuple[int, frozenset[tuple[int, ...]]], ...] = ()
    """Those of `assignments`, as for `Insert`."""
    visible: tuple[RowTest, ...] = ()
    """The tests that the statement may see the row in the table, over `existing`."""
    met: tuple[RowTest, ...] = ()
    """The tests that it may update that row."""
    updated: tuple[RowTest, ...] = ()
    """The tests of the row that DO UPDATE makes, over the statement's `row`."""
    replaced: Mapping[int, ColumnId] = field(default_factory=dict)
    """The ids under which RETURNING reads the row that DO UPDATE has replaced; empty if it does not."""


@tree_node
class Insert:
    """INSERT: `source` yields `source_columns`, one for each of `targets` (attnums), already cast.

    `defaults` holds an expression for each column not in `targets` that has one (generated ones are in `generated`,
    over `row` ids). RETURNING is over `row`: attnum -> column id of the stored row.
    In a MERGE, further `source_columns` bring what RETURNING reads of the source.
    A COPY with the option DEFAULT has `defaults` for its `targets` too.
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
    """COPY's WHERE: rows for which it does not hold are left out. Over `row`."""
    tests: tuple[RowTest, ...] = ()
    """The tests of each new row, over `row`."""
    fills: bool = False
    """Whether it fills the table that was made of its query. An outer join may then give NULL in any domain."""
    null_paths: tuple[tuple[int, frozenset[tuple[int, ...]]], ...] = ()
    """By attnum, the parts of a new value that have their domains already (`expressions/domain_nulls.py`)."""


@tree_node
class Update:
    """UPDATE: `source` yields the rows to change: `key` (attnum 0), `old` (attnum -> column id, all stored columns),
    and whatever FROM brings; `assignments` are over those. A row met twice is changed once, unless it is a view's,
    which has no `key`."""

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
    """The tests of each changed row, over `row`."""
    met: tuple[RowTest, ...] = ()
    """MERGE's tests of each row as it was, over `old`."""
    implied: frozenset[int] = frozenset()
    """The columns of `assignments` that only a trigger sets."""
    null_paths: tuple[tuple[int, frozenset[tuple[int, ...]]], ...] = ()
    """As for `Insert`."""


@tree_node
class Delete:
    """DELETE: `source` yields `key` and `row` (attnum -> column id, all stored columns), and what USING brings.
    Rows of a view have no `key`."""

    table: Table
    source: Relation
    key: ColumnId | None
    row: Mapping[int, ColumnId]
    index_expressions: Mapping[int, tuple[Expression | None, ...]] = field(default_factory=dict)
    index_predicates: Mapping[int, Expression] = field(default_factory=dict)
    returning: tuple[OutputColumn, ...] | None = None
    returning_expressions: tuple[Expression, ...] = ()
    met: tuple[RowTest, ...] = ()
    """MERGE's tests of each row, over `row`."""


@tree_node
class Merge:
    """MERGE: `merged` yields the source's rows beside those of the table that they match, with the place of the WHEN
    clause that takes the row in `which`. Each change reads those that are its own."""

    table: Table
    merged: Cte
    changes: tuple[Insert | Update | Delete, ...]
    key: ColumnId
    which: ColumnId
    places: tuple[int, ...]
    """The place of each change's clause."""
    changing: tuple[int, ...]
    """The places of the clauses that update or delete."""
    returning: tuple[OutputColumn, ...] | None = None
    """Each change gives such columns."""


Change = Insert | Update | Delete | Merge
BoundStatement = Query | Change
"""A statement with data; a With of data-modifying CTEs is a Query whose root is a With. Sequences are reached by
functions (nextval), not by nodes."""
