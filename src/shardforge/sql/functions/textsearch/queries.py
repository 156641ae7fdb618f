"""ts_stat, and the form of ts_rewrite that takes an SQL query.

They run the SQL that is passed to them, so they delegate to the session. Their bodies are written in PL/pgSQL
(`sql.routines.provided`).
"""

from __future__ import annotations

from typing import Any, Final

from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import implements
from shardforge.sql.functions.routines import CallSite
from shardforge.sql.types import oids

REWRITE: Final = 3685
STATISTICS: Final = 3689
STATISTICS_BY_WEIGHT: Final = 3690


@implements("ts_stat1", context=True)
def ts_stat(context: EvalContext, query: str) -> Any:
    """Return (word, document count, occurrence count) for the vectors that a query returns."""
    return context.session.routines.call(CallSite(STATISTICS, (oids.TEXT,), oids.RECORD), (query,))


@implements("ts_stat2", context=True)
def ts_stat_by_weight(context: EvalContext, query: str, weights: str) -> Any:
    """ts_stat over the positions that have one of the weights."""
    return context.session.routines.call(
        CallSite(STATISTICS_BY_WEIGHT, (oids.TEXT, oids.TEXT), oids.RECORD), (query, weights)
    )


@implements("tsquery_rewrite_query", context=True)
def ts_rewrite(context: EvalContext, query: str, pairs: str) -> Any:
    """Rewrite a tsquery with each (target, substitute) row that an SQL query returns."""
    return context.session.routines.call(CallSite(REWRITE, (oids.TSQUERY, oids.TEXT), oids.TSQUERY), (query, pairs))
