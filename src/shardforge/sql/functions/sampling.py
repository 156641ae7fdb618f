"""TABLESAMPLE predicates, which decide whether a row is in the sample.

Storage has no heap pages, so SYSTEM samples individual rows, as BERNOULLI does. The predicates borrow the names of
PostgreSQL's two sampling handlers. For either method, the binder calls tsm_system_handler if the query has REPEATABLE,
and otherwise tsm_bernoulli_handler. The latter also validates the row count of SYSTEM_ROWS.

Source: PostgreSQL 15, src/backend/access/tablesample/{bernoulli,system}.c.
"""

from __future__ import annotations

import struct
from collections.abc import Callable

from shardforge.errors import QueryError
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import implements
from shardforge.sql.types import oids
from shardforge.sql.types.hashes import hash_bytes
from shardforge.sql.types.tid import Tid

_DRAWS = 1 << 32


def _sample_fraction(percent: float | None) -> float:
    if percent is None:
        raise QueryError("TABLESAMPLE parameter cannot be null", "2202H")
    if not 0 <= percent <= 100:
        raise QueryError("sample percentage must be between 0 and 100", "2202H")
    return percent / 100


def _size(rows: int | None) -> int:
    if rows is None:
        raise QueryError("TABLESAMPLE parameter cannot be null", "2202H")
    if rows < 0:
        raise QueryError("sample size must not be negative", "2202H")
    return rows


@implements("tsm_bernoulli_handler", context=True, typed=True)
def _drawing(arg_types: tuple[int, ...], result_type: int) -> Callable[..., object]:
    del arg_types
    return _is_sampled if result_type == oids.BOOL else lambda _context, rows: _size(rows)


def _is_sampled(context: EvalContext, percent: float | None) -> bool:
    """Decide at random whether a row is in the sample. The result is not repeatable."""
    return context.random.random() < _sample_fraction(percent)


@implements("tsm_system_handler")
def is_drawn_again(percent: float | None, place: Tid, seed: float | None) -> bool:
    """Decide whether a row is in a REPEATABLE sample, by hashing its ctid (`place`) with the seed.

    The same seed selects the same rows as long as the table is unchanged.
    """
    if seed is None:
        raise QueryError("TABLESAMPLE REPEATABLE parameter cannot be null", "2202G")
    return hash_bytes(struct.pack("<Qd", place.number, seed)) % _DRAWS < _sample_fraction(percent) * _DRAWS
