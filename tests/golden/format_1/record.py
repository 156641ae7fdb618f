"""Writes `data.tar.xz` and `answers.json`: a node's data directory of format 1, and what was in it.

Made once, by release 0.1.0; every later version is held to it. It was run as
    PYTHONPATH=<checkout of 0.1.0>/src:<this checkout> python -m tests.golden.format_1.record
The node was stopped once on the way, so that part of the data is in RocksDB's files and part in the logs alone, and
killed amid a transaction whose first writes were in the shards already.
"""

from __future__ import annotations

import tempfile
from pathlib import Path

from tests.e2e.servers import ServerProcess
from tests.golden.releases import FORMAT_1, command, pack, record_answers, statements_of

SETTINGS = {
    "SHARDFORGE_SHARDING_INITIAL_SHARD_COUNT": "2",
    "SHARDFORGE_SQL_TRANSACTION_STREAM_SIZE": "1MB",
}


def main() -> None:
    """Make both files."""
    with tempfile.TemporaryDirectory() as folder:
        server = ServerProcess(Path(folder), settings=SETTINGS)
        statements = statements_of(FORMAT_1 / "made.sql")
        for part in (statements[:-6], statements[-6:]):
            server.start()
            with server.connect() as connection:
                for statement in part:
                    connection.execute(statement.encode())
            if part[-1] is not statements[-1]:
                server.stop()
        with server.connect() as connection:
            command(server, "shard", "split", "--shard", "1")
            connection.execute("INSERT INTO shop.customers VALUES (1001, 'after the split', 1)")
            record_answers(connection, FORMAT_1)
        unfinished = server.connect(autocommit=False)
        unfinished.execute("UPDATE shop.customers SET rating = -1")
        unfinished.execute("INSERT INTO shop.events SELECT -1, g, repeat('lost', 9) FROM generate_series(1, 3000) g")
        unfinished.execute("DELETE FROM kinds")
        server.kill()
        unfinished.close()
        pack(server.data, FORMAT_1 / "data.tar.xz")


if __name__ == "__main__":
    main()
