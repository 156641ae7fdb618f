"""Writes `data.tar.xz`, `backups.tar.xz` and `answers.json`: a data directory of format 2, and backups of its content.

Made once, by the release of commit 8de1cde7; every later version is held to it. It was run as
    PYTHONPATH=<checkout of 8de1cde7>/src:<this checkout> python -m tests.golden.format_2.record
The node was stopped once on the way, so that part of the data is in RocksDB's files and part in the logs alone, and
killed amid a transaction whose first writes were in the shards already. `backups/plain` and `backups/encrypted` each
hold a full backup from before the stop, and an incremental one of the last state.
"""

from __future__ import annotations

import tempfile
from pathlib import Path

from tests.e2e.servers import ServerProcess
from tests.golden.releases import FORMAT_2, command, pack, record_answers, run_file

SETTINGS = {
    "SHARDFORGE_SHARDING_INITIAL_SHARD_COUNT": "2",
    "SHARDFORGE_SQL_TRANSACTION_STREAM_SIZE": "1MB",
}
KEY = "5e" * 32 + "\n"


def load(server: ServerProcess, numbers: range) -> None:
    """A COPY of some megabytes, which becomes sorted files."""
    with server.connect() as connection, connection.cursor().copy("COPY loaded FROM STDIN") as copy:
        copy.write("".join(f"{n}\t{n % 97}\t{chr(97 + n % 26) * 2000}\n" for n in numbers))


def _back_up(server: ServerProcess, backups: Path) -> None:
    command(server, "backup", "create", str(backups / "plain"))
    command(server, "backup", "create", str(backups / "encrypted"), "--key-file", str(backups / "key"))


def main() -> None:
    """Make the three files."""
    with tempfile.TemporaryDirectory() as folder:
        server, backups = ServerProcess(Path(folder), settings=SETTINGS), Path(folder, "backups")
        backups.mkdir()
        (backups / "key").write_text(KEY, encoding="ascii")
        server.start()
        run_file(server, FORMAT_2 / "made.sql")
        load(server, range(1, 1001))
        _back_up(server, backups)
        server.stop()
        server.start()
        load(server, range(1001, 2501))
        command(server, "shard", "split", "--shard", "2")
        run_file(server, FORMAT_2 / "changed.sql")
        _back_up(server, backups)
        with server.connect() as connection:
            record_answers(connection, FORMAT_2)
        unfinished = server.connect(autocommit=False)
        unfinished.execute("UPDATE loaded SET body = upper(body) WHERE id <= 1500")
        unfinished.execute("DELETE FROM docs")
        server.kill()
        unfinished.close()
        pack(server.data, FORMAT_2 / "data.tar.xz")
        pack(backups, FORMAT_2 / "backups.tar.xz")


if __name__ == "__main__":
    main()
