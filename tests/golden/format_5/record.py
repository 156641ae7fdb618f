"""Writes data directories of format 5, a place of scheduled backups, and the release's answers.

Made once, by release 0.5.0; every later version is held to it. It was run as
    PYTHONPATH=<checkout of 9ab66570>/src:<this checkout> python -m tests.golden.format_5.record

    data.tar.xz      A primary that was stopped once, and later killed amid a large transaction. In its database
                     `orphaned`, the row of `orders` refers to a name that `users` lacks.
    backups.tar.xz   Its encrypted backups. A merged one has the first three moments of `moments.json`.
    standby.tar.xz   Its standby, which was killed between the first two moments.
    held.tar.xz      The directory of format 4, after this release has held it at version 0.4 and added a table.
"""

from __future__ import annotations

import json
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import chdir, closing
from pathlib import Path

import psycopg

from tests.e2e.servers import ServerProcess
from tests.e2e.waiting import until
from tests.golden.format_2.record import SETTINGS
from tests.golden.releases import FORMAT_4, FORMAT_5, command, pack, record_answers, recording, run_file, unpack
from tests.golden.scheduled import KEY_FILE, PLACE, backups, diary_of, schedule_backups, write_diary

KEY = b"the key of the backups of format 5"
DIARY = "inn.diary"


def _value(server: ServerProcess, query: str) -> object:
    with server.connect() as connection:
        return connection.execute(query.encode()).fetchall()[0][0]


def _make_orphan(server: ServerProcess) -> None:
    """The release does not look at a parent again after it has waited for that row."""
    with (
        ThreadPoolExecutor() as pool,
        psycopg.connect(server.dsn, dbname="orphaned", autocommit=True) as parent,
        psycopg.connect(server.dsn, dbname="orphaned", autocommit=True) as child,
    ):
        parent.execute("CREATE TABLE users (id int PRIMARY KEY, name text UNIQUE)")
        parent.execute("CREATE TABLE orders (name text REFERENCES users (name))")
        parent.execute("INSERT INTO users VALUES (1, 'old')")
        with parent.transaction():
            parent.execute("SELECT name FROM users WHERE id = 1 FOR UPDATE")
            inserted = pool.submit(child.execute, "INSERT INTO orders VALUES ('old')")
            until(lambda: _value(server, "SELECT count(*) FROM pg_locks WHERE NOT granted"))
            parent.execute("UPDATE users SET name = 'new' WHERE id = 1")
        inserted.result()
        assert parent.execute("SELECT o.name, u.name FROM orders o, users u").fetchall() == [("old", "new")]


def _record_cluster() -> None:
    with recording(FORMAT_5, SETTINGS) as (server, _, kept_open), chdir(server.folder):
        Path(KEY_FILE).write_bytes(KEY)
        run_file(server, FORMAT_5 / "made.sql")
        run_file(server, FORMAT_5 / "drifted.sql", "drifted")
        server.stop()
        standby = ServerProcess(server.folder / "standby", settings=SETTINGS)
        kept_open.callback(standby.kill)
        for node in (server, standby):
            node.forks = False  # a fork would keep the former working directory
            node.start()
        command(server, "shard", "split", "--shard", "2")
        schedule_backups(server)
        command(standby, "standby", "follow", PLACE, "--key-file", KEY_FILE)
        moments = [write_diary(server, DIARY, 1)]
        until(lambda: diary_of(standby, DIARY))
        standby.kill()
        moments.append(write_diary(server, DIARY, 2))
        run_file(server, FORMAT_5 / "changed.sql")
        moments.append(write_diary(server, DIARY, 3))
        until(lambda: any(backup.level and backup.time_us > moments[-1][0] for backup in backups()))
        _make_orphan(server)
        for folder in (FORMAT_5, FORMAT_5 / "printed", FORMAT_5 / "writes"):
            with server.connect() as connection:
                record_answers(connection, folder)
        moments.append(write_diary(server, DIARY, 4))
        (FORMAT_5 / "moments.json").write_text(json.dumps(moments) + "\n", encoding="ascii")
        pack(standby.data, FORMAT_5 / "standby.tar.xz")
        unfinished = kept_open.enter_context(closing(server.connect(autocommit=False)))
        unfinished.execute("UPDATE inn.diary SET note = 'never'")
        unfinished.execute("UPDATE inn.bulky SET body = repeat('never', 500)")


def _record_held() -> None:
    with tempfile.TemporaryDirectory() as folder:
        unpack(FORMAT_4 / "data.tar.xz", Path(folder))
        server = ServerProcess(Path(folder), settings={"SHARDFORGE_CLUSTER_HOLD_VERSION": "true"})
        server.start()
        try:
            with server.connect() as connection:
                connection.execute("ALTER SYSTEM SET cluster.hold_version = true")
            with psycopg.connect(server.dsn, dbname="english", autocommit=True) as connection:
                connection.execute("CREATE TABLE held AS SELECT generate_series(1, 100) AS n")
        finally:
            server.kill()
        pack(server.data, FORMAT_5 / "held.tar.xz")


if __name__ == "__main__":
    _record_cluster()
    _record_held()
