"""`cluster verify --constraints` on a real node, whose directory has an orphan that release 0.5.0 has made."""

from __future__ import annotations

import json

import psycopg
import pytest

from shardforge.cli.remote import Remote
from shardforge.client import Client
from shardforge.errors import DatabaseError
from tests.e2e.commands import command_at
from tests.e2e.servers import ServerProcess
from tests.golden.releases import FORMAT_5, unpack

VERIFY = ("cluster", "verify", "--constraints")


def test_the_orphan_of_an_older_release_is_named_until_it_is_mended(fresh: ServerProcess, monkeypatch):
    monkeypatch.chdir(fresh.folder)
    unpack(FORMAT_5 / "data.tar.xz", fresh.folder)
    fresh.start()
    told = command_at(fresh, *VERIFY)
    assert told.returncode == 1, told.stderr
    assert (
        'broken: database "orphaned", table "public"."orders", foreign key "orders_name_fkey"\n'
        "  orphans: 1\n    (name)=(old) in row ctid="
    ) in told.stdout
    assert "broken: 1, unchecked: 0" in told.stdout
    with psycopg.connect(fresh.dsn, dbname="orphaned", autocommit=True) as session:
        session.execute("INSERT INTO users VALUES (2, 'old')")
        told = command_at(fresh, *VERIFY, "--json")
        assert told.returncode == 0, told.stdout
        assert json.loads(told.stdout)["constraints"]["tables"] > 2

        session.execute("""CREATE SEQUENCE s; ALTER TABLE users ADD CONSTRAINT "a\nb" CHECK (nextval('s') > 0)""")
        told = command_at(fresh, *VERIFY)
        assert told.returncode == 3
        assert 'unchecked: database "orphaned", table "public"."users", check "a\\nb"' in told.stdout

        session.execute("CREATE USER curious")
    with Client(Remote(fresh.advertised, "curious").target()) as client, pytest.raises(DatabaseError) as refused:
        client.operate("constraints.begin", b"")
    assert refused.value.sqlstate == "42501"
