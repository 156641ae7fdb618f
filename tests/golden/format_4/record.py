"""Writes a data directory of format 4, a backup of its content, the release's answers, and the moment of all that.

Made once, by release 0.4.0; every later version is held to it. It was run as
    PYTHONPATH=<checkout of dd9bd8c6>/src:<this checkout> python -m tests.golden.format_4.record
The node got the statements of formats 2 and 3, and those of this folder. It was stopped once on the way, so that part
of the data is in RocksDB's files and part in the logs alone. When it was killed, its shards held receipts of lone
changes. A transaction had locks on spans, and had sent writes to the shards under a savepoint.
The backup's place holds a full backup from before the stop, and an incremental one of the last state.
"""

from __future__ import annotations

from contextlib import closing

import psycopg

from tests.golden.format_2.record import SETTINGS, load
from tests.golden.releases import FORMAT_2, FORMAT_3, FORMAT_4, command, record_answers, recording, run_file

FEW_LOCKS = {"SHARDFORGE_SQL_TRANSACTION_ROW_LOCKS": "200"}


def _change_alone(connection: psycopg.Connection[tuple[object, ...]], amount: int) -> None:
    """Each of these statements is a lone change, which leaves a receipt."""
    for row in range(1, 7):
        connection.execute("UPDATE four.counter SET n = n + %s WHERE id = %s RETURNING n", (amount, row), prepare=True)


def _begin_large_transaction(connection: psycopg.Connection[tuple[object, ...]]) -> None:
    connection.execute("UPDATE four.bulky SET body = repeat('never', 500)")
    connection.execute("SAVEPOINT first")
    connection.execute("INSERT INTO four.bulky SELECT g, repeat('undone', 500) FROM generate_series(601, 1200) g")
    connection.execute("ROLLBACK TO first")
    connection.execute("UPDATE four.bulky SET body = repeat('nor this', 300)")
    connection.execute("INSERT INTO outbox VALUES (9, 'never committed')")


def main() -> None:
    """Make the four files."""
    with recording(FORMAT_4, SETTINGS | FEW_LOCKS) as (server, backups, kept_open):
        run_file(server, FORMAT_2 / "made.sql")
        load(server, range(1, 1001))
        run_file(server, FORMAT_3 / "made.sql")
        run_file(server, FORMAT_4 / "made.sql")
        command(server, "backup", "create", str(backups))
        server.stop()
        server.start()
        load(server, range(1001, 2501))
        command(server, "shard", "split", "--shard", "2")
        for release in (FORMAT_2, FORMAT_3, FORMAT_4):
            run_file(server, release / "changed.sql")
        run_file(server, FORMAT_4 / "english.sql", "english")
        with server.connect() as connection:
            _change_alone(connection, 1)
            command(server, "backup", "create", str(backups))
            record_answers(connection, FORMAT_4)
            unfinished = kept_open.enter_context(closing(server.connect(autocommit=False)))
            _begin_large_transaction(unfinished)
            _change_alone(connection, 0)  # the earlier receipts are spent by now, and the backup must stay true


if __name__ == "__main__":
    main()
