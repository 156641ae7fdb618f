"""Writes data directories of format 6, a place of scheduled backups, and the release's answers.

Made once, by release 0.6.0; every later version is held to it. It was run as
    PYTHONPATH=<checkout of ea5b2580>/src:<this checkout> python -m tests.golden.format_6.record

    data.tar.xz      A primary that was stopped once, and later killed amid a large transaction. Two of its shards were
                     merged. Its database `cut` has two shard boundaries that continue keys.
    backups.tar.xz   Its encrypted backups. They have both moments of `moments.json`, and end before `cut` gets tables.
    standby.tar.xz   Its standby, which was killed between the two moments.
    held.tar.xz      A directory of release 0.5.0, after this release has held it at version 0.5 and run `held.sql`.
"""

from __future__ import annotations

import json
import shutil
import tempfile
from contextlib import chdir, closing
from pathlib import Path

import psycopg

from tests.e2e.client import row
from tests.e2e.servers import ServerProcess
from tests.e2e.waiting import until
from tests.golden.format_2.record import SETTINGS
from tests.golden.releases import FORMAT_6, command, pack, record_answers, recording, run_file, source_of
from tests.golden.scheduled import KEY_FILE, PLACE, diary_of, schedule_backups, write_diary

KEY = b"the key of the backups of format 6"
DIARY = "post.diary"
_EXTENSIONS = "/proc/self/cwd/extension"


def _split(server: ServerProcess, at: bytes) -> None:
    with server.connect() as connection:
        shard = max(found[0] for found in connection.execute("SHOW SHARDS"))
    command(server, "shard", "split", "--shard", str(shard), "--at", at.hex())


def _cut_inside_keys(server: ServerProcess) -> None:
    """The release takes any boundary. Row 50 of `account` gets lost, and so would row 7 of `vacant`."""
    with psycopg.connect(server.dsn, dbname="cut", autocommit=True) as connection:
        connection.execute("CREATE TABLE account (id int PRIMARY KEY, balance int)")
        connection.execute("CREATE TABLE vacant (id int PRIMARY KEY)")
        connection.execute("INSERT INTO account SELECT generate_series(1, 100), 100")
        for table, key in (("account", 50), ("vacant", 7)):
            [oid] = row(connection, f"SELECT '{table}'::regclass::oid")
            _split(server, bytes.fromhex(f"72{oid:08x}00000001" + f"0280{key:014x}00"))
        assert row(connection, "SELECT count(*) FROM account") == (99,)


def _record_cluster() -> None:
    settings = SETTINGS | {"SHARDFORGE_SQL_EXTENSION_DIRECTORY": _EXTENSIONS}
    with recording(FORMAT_6, settings) as (server, _, kept_open), chdir(server.folder):
        server.stop()
        Path(KEY_FILE).write_bytes(KEY)
        shutil.copytree(FORMAT_6 / "extension", _EXTENSIONS)
        standby = ServerProcess(server.folder / "standby", settings=SETTINGS)
        kept_open.callback(standby.kill)
        for node in (server, standby):
            node.forks = False  # a fork would keep the former working directory
            node.start()
        run_file(server, FORMAT_6 / "made.sql")
        command(server, "shard", "split", "--shard", "2")
        command(server, "shard", "merge", "--shard", "1")
        server.stop()
        server.start()
        schedule_backups(server)
        command(standby, "standby", "follow", PLACE, "--key-file", KEY_FILE)
        moments = [write_diary(server, DIARY, 1)]
        until(lambda: diary_of(standby, DIARY))
        standby.kill()
        run_file(server, FORMAT_6 / "changed.sql")
        for folder in (FORMAT_6, FORMAT_6 / "indexed", FORMAT_6 / "printed", FORMAT_6 / "writes"):
            with server.connect() as connection:
                record_answers(connection, folder)
        moments.append(write_diary(server, DIARY, 2))
        (FORMAT_6 / "moments.json").write_text(json.dumps(moments) + "\n", encoding="ascii")
        pack(standby.data, FORMAT_6 / "standby.tar.xz")
        with server.connect() as connection:
            connection.execute("ALTER SYSTEM SET backup.every = '1h'")
        _cut_inside_keys(server)
        unfinished = kept_open.enter_context(closing(server.connect(autocommit=False)))
        unfinished.execute("SELECT pg_current_xact_id()")
        unfinished.execute("UPDATE post.diary SET note = 'never'")
        unfinished.execute("UPDATE post.bulky SET body = repeat('never', 500)")


def _record_held() -> None:
    with tempfile.TemporaryDirectory() as folder:
        server = ServerProcess(Path(folder), settings={"PYTHONPATH": str(source_of("9ab66570", Path(folder)))})
        try:
            server.start()
            server.stop()
            server.settings = {"SHARDFORGE_CLUSTER_HOLD_VERSION": "true"}
            server.start()
            run_file(server, FORMAT_6 / "held.sql")
        finally:
            server.kill()
        pack(server.data, FORMAT_6 / "held.tar.xz")


if __name__ == "__main__":
    _record_cluster()
    _record_held()
