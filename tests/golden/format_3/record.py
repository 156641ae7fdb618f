"""Writes a data directory of format 3, a backup of its content, the release's answers, and the moment of all that.

Made once, by release 0.3.0; every later version is held to it. It was run as
    PYTHONPATH=<checkout of ca2e9c1b>/src:<this checkout> python -m tests.golden.format_3.record
The node got the statements of format 2 and those of this folder. It was stopped once on the way, so that part of the
data is in RocksDB's files and part in the logs alone. It was killed amid a transaction whose first writes were in the
shards already. The backup's place holds a full backup from before the stop, and an incremental one of the last state.
"""

from __future__ import annotations

from contextlib import closing

from tests.golden.format_2.record import SETTINGS, load
from tests.golden.releases import FORMAT_2, FORMAT_3, command, record_answers, recording, run_file


def main() -> None:
    """Make the four files."""
    with recording(FORMAT_3, SETTINGS) as (server, backups, kept_open):
        run_file(server, FORMAT_2 / "made.sql")
        load(server, range(1, 1001))
        run_file(server, FORMAT_3 / "made.sql")
        command(server, "backup", "create", str(backups))
        server.stop()
        server.start()
        load(server, range(1001, 2501))
        command(server, "shard", "split", "--shard", "2")
        run_file(server, FORMAT_2 / "changed.sql")
        run_file(server, FORMAT_3 / "changed.sql")
        command(server, "backup", "create", str(backups))
        with server.connect() as connection:
            record_answers(connection, FORMAT_3)
        unfinished = kept_open.enter_context(closing(server.connect(autocommit=False)))
        unfinished.execute("INSERT INTO outbox VALUES (9, 'never committed')")
        unfinished.execute("UPDATE account SET balance = -1")
        unfinished.execute("UPDATE loaded SET body = upper(body) WHERE id <= 1500")
        unfinished.execute("DELETE FROM docs")


if __name__ == "__main__":
    main()
