"""Defines the cost model and `Requirements`, a parent's requirements for a plan. PURE.

The unit of cost is roughly one microsecond in the compiled build.
"""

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
"""Reading one table row sequentially."""
ENTRY: Final = 0.7
"""Reading one index entry sequentially."""
FETCH: Final = 4.0
"""Fetching a row or an index entry by key: 2 from the cache, 8 from RocksDB."""
SEEK: Final = 6.0
"""Seeking to the start of a span."""
RERUN: Final = 15.0
"""Restarting a subplan for an outer row."""
KEEP: Final = 0.8
"""Inserting a row into a hash table."""
PASS: Final = 0.3
"""Probing a hash table with a row, or computing one row from another."""

_COMPARISON: Final = 0.15
_CALL: Final = 1.0
_ARRAY: Final = 6.0
"""Decoding and searching an array."""
_ROUTINE: Final = 30.0
"""Calling a user-defined function or the text search parser."""
_CALLS: Final = (tree.Call, tree.ScalarArrayOp)


class Requirements(NamedTuple):
    """A parent's requirements for a plan: a sort order, and the number of rows that it will probably read.

    `Node.order` reports how many leading keys of the order the plan provides. A plan that provides no part of the order
    is optimized for returning all rows, because a sort will read them all.
    """

    order: tuple[tree.SortKey, ...] = ()
    rows: float = math.inf

    @property
    def few(self) -> bool:
        """Whether the reader will stop early."""
        return self.rows < math.inf


ALL: Final = Requirements()


def cost_of_first(node: Node, rows: float) -> float:
    """Return the cost of producing a plan's first `rows` rows."""
    return node.cost if rows >= node.rows else node.startup + (node.cost - node.startup) * rows / node.rows


def evaluation(expressions: Iterable[tree.Expression]) -> float:
    """Return the cost of evaluating expressions for one row."""
    cost = 0.0
    for node in walk.nodes(tuple(expressions)):
        if isinstance(node, _CALLS):
            is_slow = node.proc >= FIRST_USER_OID or node.type == oids.TSVECTOR
            cost += _ROUTINE if is_slow else _COMPARISON if strategy_of(node.proc) else _CALL
        elif isinstance(node, tree.ColumnRef) and element_of(node.type):
            cost += _ARRAY
    return cost


def sorting(rows: float, kept: float = math.inf) -> float:
    """Return the cost of sorting `rows` rows and keeping only the first `kept`."""
    return rows * (0.5 + 0.1 * math.log2(max(min(rows, kept), 2.0)))
