"""The switch of a move reports what the source has changed meanwhile, unless the cluster has the same change."""

from __future__ import annotations

from contextlib import ExitStack, closing

import pytest

from shardforge.embedded import EmbeddedClient
from shardforge.migration import database, drift, workspace
from shardforge.migration.selection import Selection
from shardforge.migration.servers import Server
from shardforge.migration.sides import Sides

BEFORE = """
    CREATE ROLE ann LOGIN PASSWORD 'old'; CREATE ROLE bob; CREATE ROLE admins ROLE ann; CREATE SCHEMA app;
    GRANT USAGE ON SCHEMA app TO ann; CREATE SEQUENCE app.s; CREATE VIEW app.v AS SELECT 1; CREATE DOMAIN app.d AS int;
    CREATE TABLE app.t (a int, b int); CREATE TYPE app.pair AS (a int); CREATE SCHEMA provider"""
CHANGES = {
    "ALTER ROLE ann PASSWORD 'new'": ("roles", "password of role ann"),
    "REVOKE admins FROM ann": ("roles", "membership in admins of role ann"),
    "ALTER ROLE bob LOGIN": ("roles", "role bob"),
    "ALTER ROLE ann SET search_path = app, public": ("settings", "setting search_path of ann"),
    "ALTER DATABASE shardforge SET timezone = 'Asia/Tokyo'": ("settings", "setting timezone of the database"),
    "REVOKE USAGE ON SCHEMA app FROM ann": ("definitions", "schema app"),
    "ALTER SEQUENCE app.s INCREMENT 5": ("definitions", "sequence app.s"),
    "ALTER VIEW app.v SET (security_invoker = true)": ("definitions", "view app.v"),
    "ALTER TABLE app.t OWNER TO bob": ("definitions", "table app.t"),
    "ALTER DOMAIN app.d ADD CHECK (VALUE > 0)": ("definitions", "type app.d"),
    "ALTER TYPE app.pair ADD ATTRIBUTE b int": ("definitions", "column b of app.pair"),
    "CREATE EXTENSION hstore SCHEMA app": ("definitions", "extension app.hstore"),
    'CREATE COLLATION app.c FROM "C"': ("definitions", "collation app.c"),
}
HARMLESS = "ALTER DATABASE shardforge SET default_transaction_read_only = on; GRANT USAGE ON SCHEMA provider TO bob"


@pytest.mark.costly
def test_roles_settings_and_definitions_must_change_at_both_sides():
    with ExitStack() as stack:
        nodes = [stack.enter_context(EmbeddedClient(None, "shardforge", "")) for _ in range(2)]
        source, target = (stack.enter_context(closing(Server("a side", node.dsn))) for node in nodes)

        def losses():
            sides = Sides(source, target, print, Selection(frozenset({"provider"})), skip_errors=False)
            drift.report_changes(sides)
            return {(loss.kind, loss.what.partition(" has changed")[0]) for loss in sides.losses.found}

        source.rows(BEFORE)
        [(verifier,)] = source.rows("SELECT rolpassword FROM pg_authid WHERE rolname = 'ann'")
        target.rows(f"{BEFORE.replace('old', verifier)}; {workspace.CREATE}")
        drift.note_beginning(target.connection, drift.digests_of(source))
        source.rows("; ".join([*CHANGES, HARMLESS]))
        assert losses() == set(CHANGES.values())
        target.rows("; ".join(CHANGES))
        assert not losses()


def test_other_letters_are_a_loss_if_citext_compares_by_them():
    plain, unicode = "LC_COLLATE 'C' LC_CTYPE 'C'", "LC_COLLATE 'C' LC_CTYPE 'C.UTF-8'"
    builtin = f"{unicode} LOCALE_PROVIDER 'builtin' BUILTIN_LOCALE 'C'"
    assert not database.changes_comparisons(plain, unicode, has_citext=False)
    assert database.changes_comparisons(plain, unicode, has_citext=True)
    assert database.changes_comparisons(builtin, unicode, has_citext=True)
    assert not database.changes_comparisons("LC_COLLATE 'C.utf8' LC_CTYPE 'C.utf8'", unicode, has_citext=True)
    assert database.changes_comparisons("LC_COLLATE 'de_DE.UTF-8' LC_CTYPE 'C.UTF-8'", unicode, has_citext=False)
