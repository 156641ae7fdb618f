"""The first report on a large table, by the clock: after its load, after a restart and after a kill.

Each figure is one query, sent as soon as the server takes connections, or after the pause.
"""

from __future__ import annotations

import random
import signal
import time

from bench.options import parse
from bench.report import Report
from bench.servers import Running, beside_postgres

TABLE = "CREATE TABLE {} (id bigint PRIMARY KEY, region int, day date, amount numeric(12,2), note text)"
REPORT = "SELECT region, count(*), sum(amount), max(day) FROM {} GROUP BY region ORDER BY region"


def lines(rows: int) -> bytes:
    """The rows of the table."""
    draw = random.Random(1).randrange
    return "".join(
        f"{n}\t{draw(50)}\t2025-{1 + draw(12):02}-{1 + draw(28):02}\t{draw(10**6) / 100}\tnote {draw(10**6)}\n"
        for n in range(rows)
    ).encode()


def load(server: Running, table: str, data: bytes) -> None:
    """Make a table and fill it."""
    with server.connect() as connection:
        connection.execute(TABLE.format(table).encode())
        with connection.cursor().copy(f"COPY {table} FROM STDIN".encode()) as copy:
            copy.write(data)


def report(server: Running, table: str) -> tuple[float, object]:
    """The seconds that the report takes, and its rows."""
    with server.connect() as connection:
        begun = time.monotonic()
        rows = connection.execute(REPORT.format(table).encode()).fetchall()
        return time.monotonic() - begun, rows


def measure(server: Running, data: bytes, pause: float) -> dict[str, tuple[float, object]]:
    """The report in each situation. PostgreSQL is stopped at once by SIGQUIT, as its children would outlive a kill."""
    found = {}
    load(server, "sale", data)
    time.sleep(pause)
    found["a pause after the load"] = report(server, "sale")
    found["the second report"] = report(server, "sale")
    server.restart(signal.SIGINT)
    found["at once after a restart"] = report(server, "sale")
    time.sleep(pause)
    server.execute("UPDATE sale SET amount = 0 WHERE id < 100")
    server.restart(signal.SIGQUIT if server.name == "PostgreSQL" else signal.SIGKILL)
    found["at once after a change and a kill"] = report(server, "sale")
    server.restart(signal.SIGINT)
    time.sleep(pause)
    found["a pause after a restart"] = report(server, "sale")
    load(server, "other", data)
    found["at once after the load"] = report(server, "other")
    return found


def main() -> int:
    options = parse(__doc__, rows=1_000_000, pause=(5.0, "seconds"))
    with beside_postgres() as servers:
        data = lines(options.rows)
        theirs, ours = (measure(server, data, options.pause) for server in servers)
    table = Report("first_report", servers)
    for name in ours:
        table.figures(f"{name}, ms", [1000 * theirs[name][0], 1000 * ours[name][0]])
    table.note("answers that differ", different := [name for name in ours if ours[name][1] != theirs[name][1]])
    return int(bool(different))
