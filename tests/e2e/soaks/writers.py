"""Writers without rest: what was acknowledged is there, and nothing is there by halves."""

from __future__ import annotations

import time

from tests.e2e.client import Connection, Writer, insist, row
from tests.e2e.soaks.faults import Strike
from tests.e2e.soaks.runner import Workload

INSERTERS, PAIRS = 4, 6
FLOW_RATE, FLOW_ROWS = 1000, 30_000
FAILOVER_SECONDS_MAX = 60.0
FAILOVER = "from a kill to the next write"


class Inserts(Workload):
    """Single INSERTs, and a count that has all which were acknowledged before it. They go on beside a dead node."""

    def begin(self) -> None:
        self.run.execute(f"DROP TABLE IF EXISTS kept; {Writer.TABLE}")
        self._writers = [Writer(number) for number in range(INSERTERS)]
        self._clients = [self.run.start_client(writer) for writer in self._writers]
        self._reader = self.run.start_client(self._count)

    def _count(self, connection: Connection) -> None:
        before = sum(len(writer.acknowledged) for writer in self._writers)
        (seen,) = row(connection, "SELECT count(*) FROM kept")
        assert seen >= before, f"a read saw {seen} rows after {before} were acknowledged"

    def amid(self, strike: Strike) -> None:
        if strike.kind == "kill" and len(strike.disturbed) == 1 and len(self.cluster.nodes) >= 3:
            dead, clients = time.monotonic(), self._clients
            self.run.until(
                "a write", lambda: any(one.has_succeeded(dead) for one in clients), seconds=FAILOVER_SECONDS_MAX
            )
            if self.run.soak.down == (0, 0):  # otherwise the first write came earlier
                self.run.times[FAILOVER].append(
                    min(at for one in clients for at in one.successes if at > dead) - strike.began
                )

    def end(self) -> None:
        self.run.end_clients(*self._clients, self._reader)
        for writer in self._writers:
            insist(self.cluster, writer.judge)


class Flow(Workload):
    """A thousand rows a second are inserted, and as many old ones deleted. It makes up for the time of each fault."""

    def begin(self) -> None:
        self.run.execute("DROP TABLE IF EXISTS flow; CREATE TABLE flow (id bigint PRIMARY KEY, digest text NOT NULL)")
        self._began, self._written = time.monotonic(), 0
        self._client = self.run.start_client(self._write, pause=0.1)

    def _write(self, connection: Connection) -> None:
        """After a commit without an answer, the next one covers the same rows."""
        first = self._written + 1
        last = min(round((time.monotonic() - self._began) * FLOW_RATE), first + 3 * FLOW_RATE)
        connection.execute(
            f"INSERT INTO flow SELECT n, md5(n::text) FROM generate_series({first}, {last}) n ON CONFLICT DO NOTHING;"
            f"DELETE FROM flow WHERE id BETWEEN {first - FLOW_ROWS} AND {last - FLOW_ROWS}"
        )
        self._written = last

    def end(self) -> None:
        self.run.go_on()
        self.run.end_clients(self._client)
        rate = self._written / (time.monotonic() - self._began)
        found = insist(self.cluster, lambda connection: row(connection, "SELECT count(*), max(id) FROM flow"))
        assert found == (min(self._written, FLOW_ROWS), self._written), f"{found} after {self._written} rows"
        self.run.say(f"{rate:.0f} rows a second were inserted, of {FLOW_RATE} that were offered")


class Pair:
    """Writes its next number into two rows and a log, in one transaction. It judges them on each new connection."""

    def __init__(self, number: int) -> None:
        self.acknowledged = self._sent = 0
        self._number = number
        self._connection: Connection | None = None

    def __call__(self, connection: Connection) -> None:
        if connection is not self._connection:
            self.judge(connection)
        self._sent += 1
        with connection.transaction():
            connection.execute("UPDATE pair SET value = %s WHERE id = %s", (self._sent, 2 * self._number))
            connection.execute("INSERT INTO log VALUES (%s, %s)", (self._number, self._sent))
            connection.execute("UPDATE pair SET value = %s WHERE id = %s", (self._sent, 2 * self._number + 1))
        self.acknowledged = self._sent

    def judge(self, connection: Connection) -> None:
        """The locks wait for a commit that had no answer. The writer goes on from what the database holds."""
        own = (self._number,)
        [(left,), (right,)] = connection.execute("SELECT value FROM pair WHERE id / 2 = %s FOR UPDATE", own)
        logged = [value for (value,) in connection.execute("SELECT value FROM log WHERE writer = %s ORDER BY 1", own)]
        assert left == right, f"half a transaction: {left} and {right}"
        assert logged == list(range(1, left + 1)), f"the log has {len(logged)} of {left} values"
        assert self.acknowledged <= left <= self._sent, f"{left} is not from {self.acknowledged} to {self._sent}"
        self.acknowledged, self._sent, self._connection = left, left, connection


class Pairs(Workload):
    """Transactions of three rows, which a fault may meet anywhere in their commit."""

    def begin(self) -> None:
        self.run.execute(f"""
            DROP TABLE IF EXISTS pair, log;
            CREATE TABLE pair (id int PRIMARY KEY, value bigint NOT NULL);
            CREATE TABLE log (writer int, value bigint, PRIMARY KEY (writer, value));
            INSERT INTO pair SELECT generate_series(0, {2 * PAIRS - 1}), 0""")
        self._pairs = [Pair(number) for number in range(PAIRS)]
        self._clients = [self.run.start_client(pair, pause=0) for pair in self._pairs]

    def before(self, strike: Strike) -> None:
        wanted = sum(pair.acknowledged for pair in self._pairs) + self.random.randrange(1, 200)
        self.run.until("more commits", lambda: sum(pair.acknowledged for pair in self._pairs) >= wanted)

    def end(self) -> None:
        self.run.end_clients(*self._clients)
        for pair in self._pairs:
            insist(self.cluster, pair.judge)
