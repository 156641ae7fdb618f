"""Serializes SQL expressions for a bulk worker process, and decodes the rows that it sends back. PURE.

A *formula* is the serialized form of a CHECK constraint (`Holds`), of partition bounds (`Belongs`), or of an index's
predicate and expressions (`Indexed`). It contains the expression trees as the session bound them, so the worker and the
session evaluate the same thing. A worker has no session, and therefore no user-defined functions and no catalog. It
sends the rows that it cannot evaluate back to the node, with only the columns that the formula reads.
"""

from __future__ import annotations

import io
import pickle
from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple

from shardforge.sql.bind import tree, walk
from shardforge.sql.bulk.messages import Formula
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.partitioning import PartitionBound, Partitioning
from shardforge.sql.execute.expressions import Layout, compile_expression
from shardforge.sql.types import oids
from shardforge.sql.types.json.jsonb import Jsonb
from shardforge.storage.rows.rowcodec import RowCodec

Row = tuple[Any, ...]


class Indexed(NamedTuple):
    """The formula of an index: whether a row has entries and, if so, the values of the index's expressions."""

    predicate: tree.Expression | None
    values: Sequence[tree.Expression]

    @property
    def expressions(self) -> list[tree.Expression]:
        """All expressions of the formula."""
        return [*([] if self.predicate is None else [self.predicate]), *self.values]

    def compiled(self, layout: Layout, context: Any) -> Callable[[Sequence[Row]], list[Row]]:
        """Compile the formula into a function that maps each row to (has index entries, *expression values).

        The expressions are not evaluated for a row without entries, because they might fail on that row.
        """
        holds = None if self.predicate is None else compile_expression(self.predicate, layout)
        values = [compile_expression(value, layout) for value in self.values]
        no_entries = (False, *[None] * len(values))
        return lambda rows: [
            (True, *[value(row, context) for value in values]) if holds is None or holds(row, context) else no_entries
            for row in rows
        ]


class Holds(NamedTuple):
    """The rule that none of the conditions is false."""

    expressions: Sequence[tree.Expression]


class Level(NamedTuple):
    """One partitioned ancestor of a partition."""

    partitioning: Partitioning
    bounds: Sequence[tuple[int, PartitionBound]]
    """The (oid, bound) of the ancestor's partitions that decide whether a row belongs to the partition `own`."""
    own: int
    key: Sequence[tree.Expression]


class Belongs(NamedTuple):
    """The rule that a row belongs in its partition."""

    levels: Sequence[Level]

    @property
    def expressions(self) -> list[tree.Expression]:
        """All expressions of the formula."""
        return [part for level in self.levels for part in level.key]


class _Packer(pickle.Pickler):
    def reducer_override(self, value: Any) -> Any:
        return (Jsonb, (value.value,)) if isinstance(value, Jsonb) else NotImplemented  # its class may be compiled


def formula_of(table: Table, computed: Indexed | Holds | Belongs) -> Formula:
    """Serialize expressions whose column ids are the table's attnums."""
    columns = typed_columns(table, walk.references(computed.expressions))
    if calls_user_function(computed.expressions):
        return Formula(columns, b"")
    packed = io.BytesIO()
    try:
        _Packer(packed).dump(computed)
    except pickle.PicklingError, TypeError, RecursionError:
        return Formula(columns, b"")
    return Formula(columns, packed.getvalue())


def calls_user_function(expressions: Iterable[tree.Expression]) -> bool:
    """Whether one of the expressions calls a function that is not built in."""
    parts = (part for expression in expressions for part in walk.nodes(expression))
    return any(getattr(part, "proc", 0) >= FIRST_USER_OID for part in parts)


def typed_columns(table: Table, attnums: Iterable[int]) -> tuple[tuple[int, int], ...]:
    """Return the (attnum, type) of the given columns in stored order, or of the first column if none is given."""
    wanted, layout = set(attnums), table.layouts[-1]
    return tuple((attnum, oid) for attnum, oid in layout if attnum in wanted) or (layout[0],)


def widener(table: Table, columns: Sequence[tuple[int, int]]) -> Callable[[bytes], Row]:
    """Return a function that decodes a row from a worker into a full table row, with NULL in the other columns."""
    decode = RowCodec([columns]).decode
    position_of = {attnum: position for position, (attnum, _) in enumerate(columns)}
    positions = [position_of.get(attnum) for attnum, _ in table.layouts[-1]]

    def widened(data: bytes) -> Row:
        values = decode(data)
        return tuple([None if position is None else values[position] for position in positions])

    return widened


def result_codec(index: Index) -> RowCodec:
    """Return the codec for the per-row results of `Indexed`."""
    types = [oids.BOOL, *(part.type_oid for part in index.columns if part.expression is not None)]
    return RowCodec([list(enumerate(types, 1))])
