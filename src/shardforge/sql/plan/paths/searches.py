"""Finds the conditions that the operator class of an index column serves, such as `tags @> $1` or `during && $1`.

Such a condition applies an operator to the indexed column or expression, and to an operand that is known before the
scan starts. The operand may also be an array of alternatives, as in `address <<= ANY ($1)`. This is the only matcher
for all classes: it asks the class about the operator, and knows nothing about the type.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from shardforge.encoding.storedtypes import element_of
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import Expression
from shardforge.sql.catalog.descriptors import CTID_COLUMNS, ROWID_COLUMN, Table
from shardforge.sql.catalog.indexes import Index, IndexColumn, identifying_index
from shardforge.sql.catalog.keyspace import ctid_column
from shardforge.sql.catalog.operator_classes import index_layout
from shardforge.sql.opclasses.base import Distance, Operator, Strategy
from shardforge.sql.pgdata import EQUAL, GREATER, LESS
from shardforge.sql.plan.accesses import CTID, Search
from shardforge.sql.plan.comparisons import same_key, strategy_of, without_relabel
from shardforge.sql.plan.estimate import Estimates
from shardforge.sql.plan.paths.indexed import over_scan
from shardforge.sql.plan.paths.terms import KeyColumns, keys_are_ordered


def operator_of(proc: int, side: int, key_type: int, types: Sequence[int]) -> Operator:
    """Describe a call with arguments of these types, of which the one at `side` is indexed by keys of `key_type`."""
    strategy = strategy_of(proc)
    is_served = strategy == EQUAL or keys_are_ordered(key_type)
    if not strategy or not is_served or not all(same_key(key_type, oid) for oid in types):
        return Operator(proc, side)
    return Operator(proc, side, LESS + GREATER - strategy if side else strategy)


def candidates(conditions: Sequence[Expression], column: int, key_type: int) -> Iterator[tuple[Expression, Search]]:
    """Yield each argument of a binary condition, with the search that it would be if that argument were indexed."""
    for condition in conditions:
        match condition:
            case tree.Call(proc=proc, args=(left, right)):
                types = left.type, right.type
                yield left, Search(column, operator_of(proc, 0, key_type, types), right, condition)
                yield right, Search(column, operator_of(proc, 1, key_type, types), left, condition)
            case tree.ScalarArrayOp(proc=proc, left=left, array=array, use_or=True):
                operator = operator_of(proc, 0, key_type, (left.type, element_of(array.type)))
                yield left, Search(column, operator, array, condition, many=True)


def is_indexed(places: KeyColumns, part: IndexColumn, expression: Expression) -> bool:
    """Whether an expression is the column or the expression of an index column, apart from binary-coercible casts."""
    plain = without_relabel(expression)
    if part.expression is None:
        return isinstance(plain, tree.ColumnRef) and (plain.column, part.column_id) in places.scan.columns
    wanted = over_scan(places.scan, part.expression, places.catalog)
    return wanted is not None and without_relabel(wanted) == plain


def searches_of(
    places: KeyColumns, index: Index, column: int, conditions: Sequence[Expression]
) -> Iterator[tuple[Search, Strategy]]:
    """Yield the searches that one column of an index serves, each with the strategy of the column's class."""
    part, own = index.columns[column], index_layout(index).classes[column]
    for indexed, search in candidates(conditions, column, part.type_oid):
        strategy = own.strategy(search.operator)
        if strategy is not None and is_indexed(places, part, indexed) and places.is_known(search.value):
            yield search, strategy


def distances_of(places: KeyColumns, index: Index, call: tree.Call) -> Iterator[tuple[Search, Distance]]:
    """Yield a search for each column by which an index can order rows as a call does, with the class's method."""
    for column, (part, own) in enumerate(zip(index.columns, index_layout(index).classes, strict=True)):
        for indexed, search in candidates((call,), column, part.type_oid):
            distance = own.distance(search.operator)
            if distance is not None and is_indexed(places, part, indexed) and places.is_known(search.value):
                yield search, distance


def ctid_index(table: Table) -> Index:
    """The index in which ctids are looked up: the one whose column they are derived from, or else the primary index."""
    return table.indexes[0] if ctid_column(table) is None else identifying_index(table.indexes)


def ctid_searches(places: KeyColumns, conditions: Sequence[Expression], estimates: Estimates) -> Iterator[Search]:
    """Yield the conditions on ctid that select rows of the primary index.

    A ctid is not a physical position here (`types.tid`). It is the hidden row number or the integer primary key if
    possible, and otherwise a digest of the row's key. A digest that a scan has read also carries the key, so its row
    can be looked up directly. A digest that a client supplies does not, so finding its row may take a table scan.
    """
    scan = places.scan
    ctid = next((column for column, attnum in scan.columns if attnum in CTID_COLUMNS), None)
    if ctid is None:
        return
    number, index = ctid_column(scan.table), ctid_index(scan.table)
    # A ctid that is derived from one column cannot locate its row if the index's key includes other columns.
    key = {*places.keys_of(index).space.shard_key, *(part.column_id for part in index.columns)}
    if index.state != "public" or (number is not None and key != {number}):
        return
    for own, search in candidates(conditions, CTID, 0):
        is_ctid = isinstance(own, tree.ColumnRef) and own.column == ctid
        if is_ctid and search.operator.function == "tideq" and places.is_known(search.value):
            # In a join, the lookup is repeated for each outer row. Skip the search if each lookup could be a table
            # scan, because the value may be a digest without its key. Row numbers are never digests.
            is_repeated = not search.many and walk.references(search.value) and not estimates.is_ctid(search.value)
            if number == ROWID_COLUMN or not is_repeated:
                yield search
