"""Waits for the migration's subscription on the cluster, reports its progress, and fails on a persistent error."""

from __future__ import annotations

import re
import time
from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple

from shardforge.errors import QueryError
from shardforge.migration.servers import PATIENCE_SECONDS, POLL_SECONDS, TRANSIENT_SECONDS
from shardforge.migration.sides import Sides
from shardforge.sql.catalog.replication.moves import MOVE

ASK_SECONDS: Final = 0.5
"""The interval for polling the cluster.

The source is polled more often. Polling the cluster slows the worker that applies the changes.
"""
SAY_SECONDS: Final = 5.0
TREND_SECONDS: Final = 10.0
LAG_GROWTH_SECONDS: Final = 2.0
"""The migration is reported as losing ground if its lag grows by this amount within TREND_SECONDS."""

_STATE: Final = f"""
    SELECT subenabled, pid IS NOT NULL, last_error, extract(epoch FROM lag)::float8
    FROM pg_subscription s JOIN pg_stat_subscription t ON t.subid = s.oid WHERE s.subname = '{MOVE}'"""
_COPIES: Final = f"""
    SELECT count(*) FILTER (WHERE srsubstate = 'r'), count(*),
        (SELECT coalesce(sum(tuples_processed), 0) FROM pg_stat_progress_copy WHERE datname = current_database())
    FROM pg_subscription_rel JOIN pg_subscription s ON s.oid = srsubid WHERE subname = '{MOVE}'"""
_UNREACHABLE: Final = re.compile("could not connect|was lost|does not answer|is active for|terminating connection")
_REMEDIES: Final = {
    "row-level security|permission denied|max_wal_senders|slots are in use": "Run --check to see what to fix.",
    "encoding": "Fix that text on the source.",
    "transaction_memory": "Raise sql.transaction_memory, or skip that transaction with --copy-again TABLE.",
    _UNREACHABLE.pattern: "Every node must be able to reach the source with the same connection string.",
    "": "Remove the cause, or add --copy-again TABLE or --exclude-table TABLE.",
}


class State(NamedTuple):
    """The state of the subscription, as reported by the cluster."""

    enabled: bool
    working: bool
    error: str | None
    """The error that ended the last attempt. It remains set while the next attempt runs."""
    lag: float | None
    ready: int = 0
    tables: int = 0
    copied: int = 0


class History:
    """Tracks the subscription's state over time, to detect persistent errors and growing lag."""

    def __init__(self, unreachable_timeout: float) -> None:
        """`unreachable_timeout` is the number of seconds for which the source may be unreachable."""
        self._unreachable_timeout = unreachable_timeout
        self._failing_since: dict[tuple[int, bool], float] = {}
        self._lags: deque[tuple[float, float]] = deque()

    def line(self, state: State, now: float) -> str:
        """Return a status line for the user. Raises: 55000 if the subscription has stopped or fails repeatedly."""
        if not state.enabled:
            raise _failure("the subscription has stopped", state.error or "It is disabled.")
        if state.error is None:
            self._failing_since.clear()
        elif not state.working:
            is_unreachable = bool(_UNREACHABLE.search(state.error))
            since = self._failing_since.setdefault((state.ready, is_unreachable), now)
            if now - since >= (self._unreachable_timeout if is_unreachable else TRANSIENT_SECONDS):
                raise _failure("the subscription fails repeatedly", state.error)
            return f"Waiting: {state.error}"
        if state.ready < state.tables:
            return f"Copying: {state.ready} of {state.tables} tables done, plus {state.copied:,} rows in progress."
        return "Waiting for changes." if state.lag is None else self._trend(state.lag, now)

    def _trend(self, lag: float, now: float) -> str:
        lags = self._lags
        lags.append((now, lag))
        while len(lags) > 1 and now - lags[1][0] >= TREND_SECONDS:
            lags.popleft()
        then, before = lags[0]
        if now - then < TREND_SECONDS or lag - before < LAG_GROWTH_SECONDS:
            return f"Replicating: {lag:.1f} s behind."
        return (
            f"Losing ground: {lag:.0f} s behind, up from {before:.0f} s."
            " The source is writing faster than the cluster can apply the changes."
            " Reduce its load, or check the cluster for lock waits and for tables without an index."
        )


def _failure(message: str, cause: str) -> QueryError:
    remedy = next(text for pattern, text in _REMEDIES.items() if re.search(pattern, cause))
    hint = f"{remedy} Then rerun the migration without --finish. Until then, its slots retain the source's WAL."
    return QueryError(message, "55000", detail=cause, hint=hint)


class Progress:
    """Waits for the subscription to copy tables or catch up, and prints status lines meanwhile."""

    def __init__(self, sides: Sides, unreachable_timeout: float = PATIENCE_SECONDS) -> None:
        self._sides, self._history = sides, History(unreachable_timeout)
        self._is_copied = False
        self._reported_at, self._last_line = time.monotonic(), ""

    def flush(self) -> str:
        """Flush the source's WAL, including asynchronous commits, and return an LSN after those commits."""
        return str(self._sides.source.value("SELECT pg_logical_emit_message(true, 'shardforge', 'mark')::text"))

    def wait_for_copies(self) -> None:
        """Wait until all tables are copied."""
        self._wait(lambda: True)

    def catch_up(self) -> None:
        """Wait until the cluster has applied everything that the source has committed so far."""
        reached = "SELECT confirmed_flush_lsn >= %s::pg_lsn FROM pg_replication_slots WHERE slot_name = %s"
        position = self.flush()
        self._wait(lambda: bool(self._sides.source.value(reached, [position, self._sides.slot])))

    def _wait(self, is_reached: Callable[[], bool]) -> None:
        while True:
            line, polled_at = self._history.line(self._state(), time.monotonic()), time.monotonic()
            while time.monotonic() - polled_at < ASK_SECONDS:
                if self._is_copied and is_reached():
                    return
                time.sleep(POLL_SECONDS)
            if polled_at - self._reported_at > SAY_SECONDS and line != self._last_line:
                self._sides.say(line)
                self._reported_at, self._last_line = polled_at, line

    def _state(self) -> State:
        target = self._sides.target
        if not (rows := target.rows(_STATE)):
            raise QueryError("the subscription was dropped", "55000")
        state = State(*rows[0], *(() if self._is_copied else target.rows(_COPIES)[0]))
        self._is_copied = state.ready == state.tables
        return state
