"""The first report on a large table, by the clock: after its load, after a restart and after a kill.

    python -m bench.first_report [--rows 1000000] [--pause 5]

Each figure is one query, sent as soon as the server takes connections, or after the pause.
"""

from __future__ import annotations

import argparse
import random
import signal
import sys
import time

import psycopg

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
    with psycopg.connect(server.dsn, autocommit=True) as connection:
        connection.execute(TABLE.format(table).encode())
        with connection.cursor().copy(f"COPY {table} FROM STDIN".encode()) as copy:
            copy.write(data)


def report(server: Running, table: str) -> tuple[float, object]:
    """The seconds that the report takes, and its rows."""
    with psycopg.connect(server.dsn, autocommit=True) as connection:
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
    with psycopg.connect(server.dsn, autocommit=True) as connection:
        connection.execute("UPDATE sale SET amount = 0 WHERE id < 100")
    server.restart(signal.SIGQUIT if server.name == "PostgreSQL" else signal.SIGKILL)
    found["at once after a change and a kill"] = report(server, "sale")
    server.restart(signal.SIGINT)
    time.sleep(pause)
    found["a pause after a restart"] = report(server, "sale")
    load(server, "other", data)
    found["at once after the load"] = report(server, "other")
    return found


def main() -> int:
    """Run it."""
    parser = argparse.ArgumentParser(prog="python -m bench.first_report")
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--pause", type=float, default=5.0, help="seconds")
    options = parser.parse_args()
    with beside_postgres() as servers:
        if len(servers) < 2:
            print("PostgreSQL's server programs are not installed (Debian: postgresql)")
            return 2
        data = lines(options.rows)
        theirs, ours = (measure(server, data, options.pause) for server in servers)
    print(f"{'':<36} {'PostgreSQL ms':>14} {'ShardForge ms':>14} {'ratio':>7}")
    for name, (seconds, rows) in ours.items():
        peer, wanted = theirs[name]
        note = "" if rows == wanted else "  ANOTHER ANSWER"
        print(f"{name:<36} {peer * 1000:>14.0f} {seconds * 1000:>14.0f} {seconds / peer:>7.1f}{note}")
    return int(any(rows != theirs[name][1] for name, (_, rows) in ours.items()))


if __name__ == "__main__":
    sys.exit(main())
