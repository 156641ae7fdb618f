"""A session that tells how much processor time its server uses, finely enough for one statement."""

from __future__ import annotations

import time
from collections.abc import Mapping

import psycopg

from bench.servers import children_of, process_clock
from bench.templates import filled

Answer = list[tuple[bytes | None, ...]]

IDLE_SHARE = 0.05
"""A server that uses less of a core has no work in the background."""
IDLE_WAIT_SECONDS_MAX = 30


class MeteredSession:
    """With `bound`, statements are prepared and their parameters are sent apart; without, they have literals.

    ShardForge's time is that of the process `node_pid`, with all its threads. Without `node_pid` the server is
    PostgreSQL. Its time is that of the session's process alone, so it gets no parallel workers.
    """

    def __init__(self, dsn: str, node_pid: int | None, *, bound: bool) -> None:
        self.connection = psycopg.connect(dsn, autocommit=True, prepare_threshold=0 if bound else None)
        self._cursor = psycopg.Cursor(self.connection) if bound else psycopg.ClientCursor(self.connection)
        self._pid = node_pid or self.connection.info.backend_pid
        self.connection.execute("SET TimeZone = 'UTC'")
        if node_pid is None:
            self.connection.execute("SET max_parallel_workers_per_gather = 0")
            self.connection.execute("SET jit = off")

    def close(self) -> None:
        """End the session."""
        self.connection.close()

    def run(self, template: str, parameters: Mapping[str, object]) -> Answer:
        """The rows of a statement as they were sent, and last its command tag."""
        result = self._cursor.execute(*filled(template, parameters)).pgresult
        assert result is not None, "a statement has run"
        columns = range(result.nfields)
        rows = [tuple(result.get_value(row, column) for column in columns) for row in range(result.ntuples)]
        return [*rows, (result.command_status,)]

    def cpu_seconds(self) -> float:
        """The processor time so far."""
        time.sleep(0.001)  # Linux brings a process's clock up to date when the process stops running
        return process_clock(self._pid)

    def wait_until_idle(self) -> None:
        """Wait for the end of work in the background, such as sampling a table, which no statement is to pay for."""
        deadline, step = time.monotonic() + IDLE_WAIT_SECONDS_MAX, 0.05
        processes = [self._pid, *children_of(self._pid)]
        while time.monotonic() < deadline:
            try:
                before = sum(map(process_clock, processes))
                time.sleep(step)
                if sum(map(process_clock, processes)) - before < IDLE_SHARE * step:
                    return
            except OSError:  # a worker has ended
                processes = [self._pid, *children_of(self._pid)]
