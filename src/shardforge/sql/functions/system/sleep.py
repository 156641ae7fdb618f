"""pg_sleep, pg_sleep_for and pg_sleep_until.

Source: PostgreSQL 15, src/backend/utils/adt/misc.c.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from shardforge.scheduler.yielding import wait_here
from shardforge.sql.functions.registry import implements

if TYPE_CHECKING:
    from shardforge.sql.functions.context import EvalContext
    from shardforge.sql.types.values import Interval

SLEEP_SECONDS_MAX: Final = 600.0
"""The maximum length of a single sleep. A longer one is split into several."""


@implements("pg_sleep", context=True)
def pg_sleep(context: EvalContext, seconds: float) -> str:
    """Sleep for `seconds`. Returns immediately unless it is positive."""
    wait_here(_sleep(context, seconds))
    return ""


async def _sleep(context: EvalContext, seconds: float) -> None:
    deadline = context.clock.monotonic_ns() / 1e9 + seconds
    while (remaining := deadline - context.clock.monotonic_ns() / 1e9) > 0:
        await context.clock.sleep(min(remaining, SLEEP_SECONDS_MAX))


@implements("pg_sleep_for(interval)", context=True)
def pg_sleep_for(context: EvalContext, span: Interval) -> str:
    """Sleep until the current time plus an interval, added by calendar rules."""
    from shardforge.sql.functions.datetime.arithmetic import timestamptz_pl_interval

    return pg_sleep_until(context, timestamptz_pl_interval(context, context.clock_us(), span))


@implements("pg_sleep_until(timestamp with time zone)", context=True)
def pg_sleep_until(context: EvalContext, until: int) -> str:
    """Sleep until a timestamp."""
    return pg_sleep(context, (until - context.clock_us()) / 1e6)
