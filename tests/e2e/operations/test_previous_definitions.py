"""Real nodes of earlier releases and one of today read each other's definitions alike, or refuse them."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psycopg
import pytest

from shardforge.client import connect
from shardforge.versions import NEWEST
from tests.e2e.servers import ServerProcess
from tests.e2e.waiting import until
from tests.golden.definitions import DEFINITIONS
from tests.golden.releases import PREVIOUS_RELEASE, command, source_of

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(600)]

WORDS = "unnest('{a,B,ä,Z,_x,a b,ab,ö,straße}'::text[]) w"
ROWS = [
    f"INSERT INTO words SELECT w, w, w FROM {WORDS}",
    *(f"INSERT INTO {into} SELECT w FROM {WORDS}" for into in ("mail", "listed (w)", "ranged")),
]
QUESTIONS = [
    "SELECT * FROM sorted",
    "SELECT g FROM words WHERE g > 'a' ORDER BY g",
    "SELECT g FROM words WHERE w = 'B'",
    "SELECT w FROM words WHERE g = 'ä' AND s <= 'ö'",
    "SELECT w FROM words WHERE upper(s) = 'Ö'",
    "SELECT * FROM mail WHERE address = 'AB'",
    "SELECT tableoid::regclass::text, w FROM listed WHERE w <= 'B' ORDER BY w",
    "SELECT tableoid::regclass::text, w FROM ranged WHERE w > 'B' ORDER BY w",
    "INSERT INTO words VALUES ('ä')",
    "INSERT INTO words VALUES ('ZZZ')",
    "INSERT INTO words VALUES ('z_zz') RETURNING w",
    "INSERT INTO mail VALUES ('b')",
    "INSERT INTO listed (w) VALUES ('B')",
    "INSERT INTO t (id, s) VALUES (2, '')",
    "INSERT INTO namesakes DEFAULT VALUES RETURNING *",
    "SELECT extname, extversion FROM pg_extension ORDER BY 1",
    "SELECT relacl::text FROM pg_class WHERE relname = 't'",
    "SELECT datname, datcollate, datctype FROM pg_database ORDER BY 1",
    "SELECT indexdef FROM pg_indexes WHERE schemaname = 'public' ORDER BY 1",
]
VIRTUAL = "CREATE TABLE doubled (a int, b int GENERATED ALWAYS AS (2 * a) VIRTUAL)"


@contextmanager
def started(folder: Path, settings: dict[str, str]) -> Iterator[ServerProcess]:
    server = ServerProcess(folder, settings=settings)
    try:
        server.start()
        yield server
        server.stop()
    finally:
        server.kill()


def execute(server: ServerProcess, *statements: str) -> None:
    with server.connect() as connection:
        for sql in statements:
            connection.execute(sql)


def answer(server: ServerProcess, sql: str) -> object:
    """The rows or the SQLSTATE of a statement, which is rolled back."""
    with server.connect() as connection, connection.transaction(force_rollback=True):
        try:
            cursor = connection.execute(sql)
        except psycopg.DatabaseError as error:
            return error.sqlstate
        return cursor.fetchall() if cursor.description else []


def answers(server: ServerProcess) -> dict[str, object]:
    return {sql: answer(server, sql) for sql in QUESTIONS}


def restore(server: ServerProcess, backup: Path) -> subprocess.CompletedProcess[str]:
    line = [sys.executable, "-m", "shardforge", "restore", str(backup), "--host", server.advertised]
    return subprocess.run(line, env=os.environ | server.settings, capture_output=True, text=True, timeout=120)


def release(commit: str, folder: Path) -> dict[str, str]:
    return {"PYTHONPATH": str(source_of(commit, folder))}


def define(server: ServerProcess, *more: str) -> dict[str, object]:
    execute(server, *DEFINITIONS, *ROWS, *more)
    given = answers(server)
    assert {one for one in given.values() if isinstance(one, str)} == {"23502", "23505", "23514"}
    return given


def test_definitions_go_both_ways(tmp_path: Path) -> None:
    of_old = release(PREVIOUS_RELEASE, tmp_path)
    with started(tmp_path / "raised", of_old) as old:
        expected = define(old, VIRTUAL)
    with started(tmp_path / "raised", {"SHARDFORGE_CLUSTER_HOLD_VERSION": "true"}) as new:
        assert answers(new) == expected
        execute(new, "ALTER TABLE doubled ADD c int", "CREATE POLICY p ON doubled USING (a > 0)")
        command(new, "backup", "create", str(tmp_path / "backup"))
    with started(tmp_path / "raised", {}) as new:
        until(lambda: f"format_version = {NEWEST:d}" in (new.data / "cluster" / "node.toml").read_text())
        until(lambda: answer(new, "SELECT count(*) FROM pg_attrdef WHERE left(adbin::text, 1) <> '{'") == [(0,)])
        assert answers(new) == expected
        command(new, "backup", "create", str(tmp_path / "converted"))
    with started(tmp_path / "restored", of_old) as old:
        assert "a catalog row cannot be read" in restore(old, tmp_path / "converted").stderr
        restore(old, tmp_path / "backup").check_returncode()
        assert answers(old) == expected
        assert answer(old, "INSERT INTO doubled (a) VALUES (2) RETURNING *") == [(2, 4, None)]
    with started(tmp_path / "held", of_old) as old:
        execute(old, DEFINITIONS[0])
    with started(tmp_path / "held", {"SHARDFORGE_CLUSTER_HOLD_VERSION": "true"}) as new:
        execute(new, *DEFINITIONS[1:], *ROWS, VIRTUAL)
    with started(tmp_path / "held", of_old) as old:
        assert answers(old) == expected


@pytest.mark.parametrize("commit", ["ca2e9c1b", "dd9bd8c6", "9ab66570"], ids=["0.3.0", "0.4.0", "0.5.0"])
def test_older_definitions_keep_their_meaning_and_their_release_refuses_a_newer_backup(
    commit: str, tmp_path: Path
) -> None:
    of_old = release(commit, tmp_path)
    with started(tmp_path / "upgraded", of_old) as old:
        expected = define(old)
    with started(tmp_path / "upgraded", {}) as new:
        assert answers(new) == expected
        execute(new, VIRTUAL)
        command(new, "backup", "create", str(tmp_path / "backup"))
    with started(tmp_path / "restored", of_old) as old:
        assert "a catalog row cannot be read" in restore(old, tmp_path / "backup").stderr
        assert answer(old, "TABLE words") == "42P01"


def test_this_command_restores_into_the_previous_release(tmp_path: Path) -> None:
    backup = str(tmp_path / "backup")
    with started(tmp_path / "new", {}) as new, started(tmp_path / "old", release(PREVIOUS_RELEASE, tmp_path)) as old:
        execute(new, "CREATE TABLE t AS SELECT 1", "ALTER SYSTEM SET log_statement = ddl")
        command(new, "backup", "create", backup)
        with connect(old.advertised) as client:
            assert client.restore(backup).notices == []
        assert answer(old, "TABLE t") == [(1,)]
