"""The cost of each kind of work, in about microseconds of the compiled build, and what a plan is asked for. PURE."""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Final, NamedTuple

from shardforge.encoding.storedtypes import element_of
from shardforge.sql.bind import tree, walk
from shardforge.sql.catalog.descriptors import FIRST_USER_OID
from shardforge.sql.plan.comparisons import strategy_of
from shardforge.sql.plan.nodes import Node
from shardforge.sql.types import oids

ROW: Final = 0.8
"""A row of a table that is read in order."""
ENTRY: Final = 0.7
"""An entry of an index that is read in order."""
FETCH: Final = 4.0
"""A row or an entry that is read by its key: 2 from the cache, 8 from RocksDB."""
SEEK: Final = 6.0
"""The beginning of a span."""
RERUN: Final = 15.0
"""A plan that begins again for an outer row."""
KEEP: Final = 0.8
"""A row that goes into a hash table."""
PASS: Final = 0.3
"""A row that probes a hash table, or is computed from another."""

_COMPARISON: Final = 0.15
_CALL: Final = 1.0
_ARRAY: Final = 6.0
"""An array that is decoded and looked through."""
_ROUTINE: Final = 30.0
"""A function of users, or the parser of text search."""
_CALLS: Final = (tree.Call, tree.ScalarArrayOp)


class Want(NamedTuple):
    """What the node above asks of a plan: an order, and how many rows it will probably take.

    A plan says in `Node.order` how many of the first keys it gives. One that gives none is the best plan for all rows,
    because a sort will read them all.
    """

    order: tuple[tree.SortKey, ...] = ()
    rows: float = math.inf

    @property
    def few(self) -> bool:
        """Whether the reader will stop early."""
        return self.rows < math.inf


ALL: Final = Want()


def cost_of_first(node: Node, rows: float) -> float:
    """The cost until a plan has given so many rows."""
    return node.cost if rows >= node.rows else node.startup + (node.cost - node.startup) * rows / node.rows


def evaluation(expressions: Iterable[tree.Expression]) -> float:
    """The cost of some expressions for one row."""
    cost = 0.0
    for node in walk.nodes(tuple(expressions)):
        if isinstance(node, _CALLS):
            is_slow = node.proc >= FIRST_USER_OID or node.type == oids.TSVECTOR
            cost += _ROUTINE if is_slow else _COMPARISON if strategy_of(node.proc) else _CALL
        elif isinstance(node, tree.ColumnRef) and element_of(node.type):
            cost += _ARRAY
    return cost


def sorting(rows: float, kept: float = math.inf) -> float:
    """The cost of a sort that keeps only its first rows."""
    return rows * (0.5 + 0.1 * math.log2(max(min(rows, kept), 2.0)))
