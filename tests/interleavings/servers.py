"""A stage on real servers, PostgreSQL or ShardForge. `pg_blocking_pids` says who waits."""

from __future__ import annotations

import select
import time
from collections.abc import Sequence

from psycopg import pq

from tests.interleavings.playing import Answer, BrokenError, Stage

POLL_SECONDS = 0.001
POLL_SECONDS_MAX = 0.05
SILENCE_SECONDS = 30


class Servers(Stage):
    """The nodes of one database. Its coroutines block, because nothing runs beside them."""

    def __init__(self, dsns: Sequence[str]) -> None:
        super().__init__()
        self._dsns = dsns
        self._connections: dict[str, pq.PGconn] = {}
        self._running: dict[str, Answer] = {}
        """The last result so far of each client that has sent something."""
        self._sent: dict[str, str] = {}

    def close(self) -> None:
        for connection in self._connections.values():
            connection.finish()

    def _connection(self, client: str) -> pq.PGconn:
        if client not in self._connections:
            connection = pq.PGconn.connect(self._dsns[(int(client[1]) - 1) % len(self._dsns)].encode())
            if connection.status != pq.ConnStatus.OK:
                raise ConnectionError(connection.error_message.decode())
            self._connections[client] = connection
        return self._connections[client]

    async def send(self, client: str, sql: str) -> None:
        self._connection(client).send_query(sql.partition("\n")[0].encode())
        self._sent[client] = sql
        self._running[client] = Answer("")

    async def settle(self) -> dict[str, Answer]:
        answers, pause, deadline = {}, POLL_SECONDS, time.monotonic() + SILENCE_SECONDS
        while self._running:
            clients = {self._connections[client].socket: client for client in self._running}
            if ready := select.select(list(clients), [], [], pause)[0]:
                answers |= {clients[one]: self._running.pop(clients[one]) for one in ready if self._ends(clients[one])}
            elif all(self._all_wait() for _ in clients):  # one look sees each session at another moment
                break
            elif time.monotonic() > deadline:
                raise BrokenError("a statement never ends", ", ".join(self._running))
            else:
                pause = min(2 * pause, POLL_SECONDS_MAX)
        return answers

    def _ends(self, client: str) -> bool:
        connection, sql = self._connections[client], self._sent[client]
        connection.consume_input()
        while not connection.is_busy():
            if (result := connection.get_result()) is None:
                return True
            if result.status == pq.ExecStatus.COPY_IN:
                connection.put_copy_data(sql.partition("\n")[2].encode())
                connection.put_copy_end()
            elif result.status == pq.ExecStatus.COPY_OUT:
                data = b"".join(iter(lambda: bytes(connection.get_copy_data(0)[1]), b""))
                self._running[client] = Answer.of_copy(sql, _status(connection.get_result()), data)
            else:
                self._running[client] = Answer.of(_status(result), _rows(result))
        return False

    def _all_wait(self) -> bool:
        """Whether each running statement waits, without a cycle, for a session that is idle in a transaction."""
        pids = [self._connections[client].backend_pid for client in self._running]
        query = "SELECT " + ", ".join(f"array_to_string(pg_blocking_pids({pid}), ' ')" for pid in pids)
        [row] = _rows(self._connection("W1").exec_(query.encode()))
        blockers = {pid: set(map(int, text.split())) for pid, text in zip(pids, row, strict=True)}
        idle = (pq.TransactionStatus.INTRANS, pq.TransactionStatus.INERROR)
        still = {one.backend_pid for one in self._connections.values() if one.transaction_status in idle}
        for _ in pids:
            still |= {pid for pid, others in blockers.items() if others and others <= still}
        return still.issuperset(pids)


def _status(result: pq.PGresult) -> str:
    return (result.error_field(pq.DiagnosticField.SQLSTATE) or result.command_status).decode()


def _rows(result: pq.PGresult) -> list[list[str | None]]:
    values = [[result.get_value(row, column) for column in range(result.nfields)] for row in range(result.ntuples)]
    return [[None if value is None else value.decode() for value in row] for row in values]
