"""An extension in plain SQL moves from PostgreSQL, and its dump is PostgreSQL's."""

from __future__ import annotations

import re
import shutil
from contextlib import closing

import pytest

from shardforge.embedded import EmbeddedClient
from shardforge.migration.servers import Server
from tests.e2e.commands import command
from tests.e2e.replication.conftest import run
from tests.paths import ROOT

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

FOLDER = ROOT / "tests" / "golden" / "extensions" / "folder"
USED = """
    SET LOCAL search_path = public;
    CREATE EXTENSION shelf VERSION '1.0'; CREATE EXTENSION lending;
    INSERT INTO book (title) VALUES ('Odes');
    REVOKE SELECT ON titles FROM PUBLIC; GRANT INSERT ON book TO pg_monitor;
    CREATE TABLE wish (book int PRIMARY KEY REFERENCES book, kind genre); INSERT INTO wish VALUES (1, 'verse')"""


def dump(programs, dsn):
    return re.sub(r"(?m)^(-- Dumped|\\(un)?restrict).*", "", run(programs / "pg_dump", dsn))


def test_an_extension_moves_with_its_version_rows_and_privileges(postgres, programs, tmp_path):
    with closing(Server("the source", postgres.dsn)) as source:
        if source.value("SELECT current_setting('extension_destdir', true)") is None:
            pytest.skip("only Debian's PostgreSQL reads extensions from another folder")
        shared = source.value("SELECT setting FROM pg_config WHERE name = 'SHAREDIR'")
        copied = shutil.copytree(FOLDER, postgres.folder / shared.lstrip("/") / "extension")
        run("chmod", "-R", "a+rX", postgres.folder / copied.relative_to(postgres.folder).parts[0])
        source.rows(f"SET extension_destdir = '{postgres.folder}'; {USED}")
    assert "--extension-directory" in command("migrate", postgres.dsn, "--check").stdout
    accepted = "--accept", "extension-data"
    checked = command("migrate", postgres.dsn, "--check", "--extension-directory", FOLDER, *accepted)
    assert not checked.returncode, checked.stdout + checked.stderr
    assert re.search("desk.loan.*its rows are not migrated", checked.stdout)
    with EmbeddedClient(None, "shardforge", "", FOLDER) as node, closing(Server("the cluster", node.dsn)) as target:
        for step in (accepted, ("--finish",)):
            done = command("migrate", postgres.dsn, "--dsn", node.dsn, *step)
            assert not done.returncode, done.stdout + done.stderr
        assert target.value("SELECT extversion FROM pg_extension WHERE extname = 'shelf'") == "1.0"
        dumped = dump(programs, node.dsn)
        assert dumped == dump(programs, postgres.dsn)
        (tmp_path / "dump.sql").write_text(dumped)
        target.rows("DROP TABLE public.wish; DROP EXTENSION shelf CASCADE; DROP SCHEMA desk")
        run(programs / "psql", node.dsn, "-v", "ON_ERROR_STOP=1", "-f", tmp_path / "dump.sql")
        target.rows("INSERT INTO public.book (title) VALUES ('Next')")
        assert target.rows("SELECT id, title FROM public.book ORDER BY 1") == [(0, "Guide"), (1, "Odes"), (2, "Next")]
