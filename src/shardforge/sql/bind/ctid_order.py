"""Makes `ctid` sort rows by write time in data-modifying statements (`types.tid.DatedTid`). PURE.

`DELETE ... WHERE a.ctid < b.ctid` is the usual way to keep the newest of several duplicates. It needs a dated ctid: one
that carries the row's write timestamp. Fetching the timestamp costs a second read of each row, so only statements that
order ctids get dated ones.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final

from shardforge.sql.bind import tree, walk
from shardforge.sql.catalog.descriptors import CTID_COLUMN, DATED_CTID_COLUMN, FIRST_USER_OID
from shardforge.sql.types import oids
from shardforge.sql.types.registry import type_by_oid

_LOWER_OPERAND: Final = {"tidlt": 0, "tidle": 0, "tidgt": 1, "tidge": 1}
_ORDERING_FUNCTIONS: Final = ("min", "max", "tidlarger", "tidsmaller", "bttidcmp")
_EQUALITIES: Final = (1292, 1265)
"""The pg_proc oids of tideq and tidne."""


def with_dated_ctids(statement: tree.BoundStatement) -> tree.BoundStatement:
    """Switch the statement's scans to dated ctids if it modifies data and sorts ctids or compares them by order.

    A statement that paginates by `ctid > $1` keeps the numeric order of ctids, because `$1` carries no timestamp.
    """
    nodes = list(walk.nodes(statement))
    if not any(isinstance(node, tree.Change) for node in nodes):
        return statement
    if not any(map(_orders_ctids, nodes)) or any(map(_is_lower_bound, nodes)):
        return statement
    return walk.transformed(statement, _dated)


def compares_rows(condition: tree.Expression) -> bool:
    """Whether a condition is an ordering comparison of two rows' ctids. It raises 0A000 if their order is unknown."""
    return _lower_operand(condition) is not None and len(walk.references(condition)) > 1


def _dated(node: Any) -> tree.Scan | None:
    if not isinstance(node, tree.Scan):
        return None
    columns = ((column, DATED_CTID_COLUMN if attnum == CTID_COLUMN else attnum) for column, attnum in node.columns)
    return replace(node, columns=tuple(columns))


def _has_ctid(value: tree.Expression) -> bool:
    if isinstance(value, tree.RowExpr):
        return any(map(_has_ctid, value.args))
    return value.type in (oids.TID, type_by_oid(oids.TID).array)


def _orders_ctids(node: Any) -> bool:
    match node:
        case tree.Call(proc=proc, name=name, args=args) | tree.AggregateCall(proc=proc, name=name, args=args):
            may_order = name in _LOWER_OPERAND or name in _ORDERING_FUNCTIONS or proc >= FIRST_USER_OID
            return may_order and any(map(_has_ctid, args))
        case tree.MinMax(args=args) | tree.RowCompare(left=args):
            return any(map(_has_ctid, args))
        case tree.SortKey(expression=value):
            return _has_ctid(value)
        case tree.ScalarArrayOp(proc=proc, left=value):
            return value.type == oids.TID and proc not in _EQUALITIES
    return False


def _lower_operand(node: Any) -> tree.Expression | None:
    """The operand of a ctid comparison that must be the smaller one for the comparison to be true."""
    if isinstance(node, tree.Call) and node.proc < FIRST_USER_OID and node.name in _LOWER_OPERAND:
        return node.args[_LOWER_OPERAND[node.name]]
    return None


def _is_lower_bound(node: Any) -> bool:
    if isinstance(node, tree.RowCompare):  # a row comparison with a constant ctid can paginate in either direction
        return any(value.type == oids.TID and not walk.references(value) for value in (*node.left, *node.right))
    lower = _lower_operand(node)
    return lower is not None and not walk.references(lower) and not walk.has(lower, tree.Subquery)
