"""An index over shapes is read where a condition says: whatever fulfils the condition is kept there."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from shardforge.errors import QueryError
from shardforge.ids import TableId
from shardforge.sql import pgdata
from shardforge.sql.catalog.descriptors import Column, Table
from shardforge.sql.catalog.indexes import Index, IndexColumn
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.catalog.table_parts import Sharding
from shardforge.sql.functions.registry import implementation
from shardforge.sql.opclasses.base import Operator
from shardforge.sql.opclasses.queries import Region
from shardforge.sql.types import oids
from shardforge.sql.types.contrib.cube import cube_of
from shardforge.sql.types.geometry import box_of

NUMBERS = st.one_of(st.integers(-4, 4).map(float), st.floats(-5, 5), st.sampled_from([1e-7, 1e-4, 700.0, -1e9, 1e12]))
"""All are finite: PostgreSQL too finds other points in a polygon with infinite ones by an index than without it."""
POINTS = st.tuples(NUMBERS, NUMBERS)
SHAPES: dict[int, st.SearchStrategy[Any]] = {
    oids.POINT: POINTS,
    oids.BOX: st.builds(box_of, POINTS, POINTS),
    oids.CIRCLE: st.tuples(POINTS, NUMBERS.map(abs)),
    oids.POLYGON: st.lists(POINTS, min_size=1, max_size=4).map(tuple),
    oids.CUBE: st.builds(cube_of, POINTS, POINTS),
}
OPERATORS = [
    row
    for row in (*pgdata.operators(), *pgdata.operators("cube"))
    if row.oprname in ("<@", "@>", "&&", "~=", "<<", ">>", "&<", "&>") and {row.oprleft, row.oprright} <= {*SHAPES}
]


def space_over(oid: int) -> IndexSpace:
    columns = (Column(1, "id", oids.INT4), Column(2, "shape", oid))
    primary = Index(TableId(101), "t_pkey", 1, (IndexColumn(1),), unique=True, primary=True)
    index = Index(TableId(102), "t_shape", 102, (IndexColumn(2, type_oid=oid),), method="gist")
    layout = tuple((column.id, column.type_oid) for column in columns)
    return IndexSpace(Table(TableId(77), "t", 2200, columns, (primary, index), Sharding("range"), (layout,)), index)


@pytest.mark.parametrize("kept_left", [True, False])
@pytest.mark.parametrize("row", OPERATORS, ids=lambda row: f"{row.oprleft} {row.oprname} {row.oprright}")
@settings(max_examples=60)
@given(data=st.data())
def test_what_fulfils_a_condition_is_where_the_index_is_read(
    row: pgdata.OperatorRow, kept_left: bool, data: st.DataObject
) -> None:
    types = (row.oprleft, row.oprright)
    values = tuple(data.draw(SHAPES[oid]) for oid in types)
    proc = pgdata.proc_by_oid(row.oprcode)
    assert proc is not None
    found = implementation(proc)
    assert found is not None
    try:
        holds = found.call(*values)
    except QueryError:  # the numbers are too large for it
        return
    if not holds:
        return
    kept, given_value = values if kept_left else values[::-1]
    space = space_over(types[0 if kept_left else 1])
    strategy = space.classes[0].strategy(Operator(row.oprcode, 0 if kept_left else 1))
    if strategy is None:
        assert not kept_left
        assert row.oprname in ("&<", "&>"), "only these have no commutator"
        return
    region = strategy.query(None, given_value)
    assert isinstance(region, Region)
    key = space.plural_key((kept, 7), ())
    assert any(start <= key < end for start, end in space.spans_in((), region.stretches, None))
