"""Binds TABLESAMPLE as a filter on a table's rows that precedes all other conditions.

BERNOULLI and SYSTEM both decide row by row. SYSTEM_ROWS(n) instead sorts the rows randomly and takes the first n.

Source: PostgreSQL 15, src/backend/parser/parse_clause.c (transformRangeTableSample).
"""

from __future__ import annotations

from functools import partial
from typing import Final

from shardforge.sql.bind.dispatch import bind_in, location_of
from shardforge.sql.bind.expressions.casts import EXPLICIT, call_function, coerce_to_target
from shardforge.sql.bind.extensions import sources
from shardforge.sql.bind.query.from_items import RangeItem, TableItem
from shardforge.sql.bind.scope import Node, Scope
from shardforge.sql.bind.tables import SYSTEM_COLUMNS
from shardforge.sql.bind.tree import Call, Expression, Filter, Limit, Sort, SortKey
from shardforge.sql.bind.typenames import strings
from shardforge.sql.types import oids

_METHODS: Final = ("bernoulli", "system")
_SAMPLE_PROC: Final = 3313
"""The oid of bernoulli(internal), reused as the sampling function.

Its argument is the percentage to sample. For SYSTEM_ROWS it is the row count, which the function only validates.
"""
_REPEATABLE_SAMPLE_PROC: Final = 3314
"""The oid of system(internal), reused for REPEATABLE. Its arguments are the percentage, the ctid and the seed."""
_RANDOM: Final = 1598  # the pg_proc oid of random()


def sample(scope: Scope, item: RangeItem, node: Node) -> None:
    """Apply a TABLESAMPLE clause to a FROM item. Raises: 0A000, 42704, 2202H."""
    shared, location = scope.shared, node.get("location", 0)
    if not isinstance(item, TableItem):
        raise shared.error("TABLESAMPLE clause can only be applied to tables and materialized views", "0A000", location)
    method = strings(node["method"])[-1]
    by_rows = method == "system_rows" and "tsm_system_rows" in sources(shared, strings(node["method"]))
    if method not in _METHODS and not by_rows:
        raise shared.error(f"tablesample method {method} does not exist", "42704", location)
    given = node.get("args", [])
    if len(given) != 1:
        raise shared.error(f"tablesample method {method} requires 1 argument, not {len(given)}", "2202H", location)
    if by_rows:
        if "repeatable" in node:
            raise shared.error(f"tablesample method {method} does not support REPEATABLE", "0A000", location)
        count = Call(_SAMPLE_PROC, (_number(scope, given[0], oids.INT8),), oids.INT8, strict=False)
        order = (SortKey(call_function(shared, _RANDOM, ()), descending=False, nulls_first=False),)
        item.sample = lambda rows: Limit(Sort(rows, order), count, None)
        return
    percent = _number(scope, given[0], oids.FLOAT4)
    if "repeatable" not in node:
        item.sample = partial(
            Filter, condition=Call(_SAMPLE_PROC, (percent,), oids.BOOL, volatile="v", strict=False, name="bernoulli")
        )
        return
    number, kind = SYSTEM_COLUMNS["ctid"]
    ctid = scope.use(item.system_column("ctid", number, kind), scope, None)
    args = (percent, ctid, _number(scope, node["repeatable"], oids.FLOAT8))
    item.sample = partial(Filter, condition=Call(_REPEATABLE_SAMPLE_PROC, args, oids.BOOL, strict=False))


def _number(scope: Scope, node: Node, target: int) -> Expression:
    value = bind_in(scope, node, "from_function")
    made = coerce_to_target(scope, value, target, -1, EXPLICIT, location_of(node))
    if made is None:
        raise scope.shared.error("the argument of TABLESAMPLE must be a number", "42804", location_of(node))
    return made
