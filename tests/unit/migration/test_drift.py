"""The switch of a move reports what the source has changed meanwhile, unless the cluster has the same change."""

from __future__ import annotations

from contextlib import ExitStack, closing, contextmanager

import pytest

from shardforge.embedded import EmbeddedClient
from shardforge.errors import QueryError
from shardforge.migration import database, drift, large_objects, workspace
from shardforge.migration.selection import Selection
from shardforge.migration.servers import Server
from shardforge.migration.sides import Sides

BEFORE = """
    CREATE ROLE ann LOGIN PASSWORD 'old'; CREATE ROLE bob; CREATE ROLE shop LOGIN;
    CREATE ROLE admins ROLE ann; CREATE SCHEMA app;
    GRANT USAGE ON SCHEMA app TO ann; CREATE SEQUENCE app.s; CREATE VIEW app.v AS SELECT 1; CREATE DOMAIN app.d AS int;
    CREATE TABLE app.t (a int, b int); CREATE TYPE app.pair AS (a int); CREATE SCHEMA provider"""
CHANGES = {
    "ALTER ROLE ann PASSWORD 'new'": ("roles", "password of role ann"),
    "REVOKE admins FROM ann": ("roles", "membership in admins of role ann"),
    "ALTER ROLE bob LOGIN": ("roles", "login of role bob"),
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
    "REVOKE TEMPORARY ON DATABASE shardforge FROM PUBLIC": ("definitions", "rights on the database"),
    "ALTER DEFAULT PRIVILEGES FOR ROLE ann GRANT SELECT ON TABLES TO bob":
        ("definitions", "default privileges of ann for tables in the database"),
    "ALTER DEFAULT PRIVILEGES FOR ROLE ann IN SCHEMA app GRANT USAGE ON TYPES TO bob":
        ("definitions", "default privileges of ann for types in app"),
    "ALTER SYSTEM SET lock_timeout = '7s'": ("settings", "setting lock_timeout of the database"),
    "COMMENT ON TABLE app.t IS 'x'": ("comments", "comment on app.t"),
    "COMMENT ON COLUMN app.t.a IS 'x'": ("comments", "comment on column a of app.t"),
    "COMMENT ON DOMAIN app.d IS 'x'": ("comments", "comment on type app.d"),
    "COMMENT ON SCHEMA app IS 'x'": ("comments", "comment on schema app"),
    "CREATE CAST (app.pair AS integer) WITH INOUT": ("definitions", "cast from app.pair to integer in the database"),
}  # fmt: skip
HARMLESS = """
    ALTER DATABASE shardforge SET default_transaction_read_only = on; ALTER ROLE shop NOLOGIN;
    COMMENT ON SCHEMA provider IS 'x';
    GRANT USAGE ON SCHEMA provider TO bob; ALTER DEFAULT PRIVILEGES IN SCHEMA provider GRANT SELECT ON TABLES TO bob"""


@contextmanager
def two_servers():
    with ExitStack() as stack:
        nodes = [stack.enter_context(EmbeddedClient(None, "shardforge", "")) for _ in range(2)]
        yield [stack.enter_context(closing(Server("a side", node.dsn))) for node in nodes]


@pytest.mark.costly
def test_roles_settings_and_definitions_must_change_at_both_sides():
    with two_servers() as (source, target):

        def losses():
            sides = Sides(source, target, print, Selection(frozenset({"provider"})), skip_errors=False)
            drift.report_changes(sides)
            return {(loss.kind, loss.what.partition(" has changed")[0]) for loss in sides.losses.found}

        source.rows(BEFORE)
        [(verifier,)] = source.rows("SELECT rolpassword FROM pg_authid WHERE rolname = 'ann'")
        target.rows(f"{BEFORE.replace('old', verifier)}; {workspace.CREATE}")
        drift.store_baseline(target.connection, drift.digests_of(source))
        for statement in (*CHANGES, HARMLESS):
            source.rows(statement)
        assert losses() == set(CHANGES.values())
        for statement in CHANGES:
            target.rows(statement)
        assert not losses()


@pytest.mark.costly
def test_large_objects_that_have_changed_at_their_destination_are_kept():
    with two_servers() as (source, target):

        def mirror(origin, goal):
            sides = Sides(source, target, print, Selection(), skip_errors=False)
            large_objects.mirror(sides, origin, goal, at_rest=True)
            return [loss.kind for loss in sides.losses.found], goal.value("SELECT lo_get(7)")

        source.rows("SELECT lo_from_bytea(7, 'a')")
        assert mirror(source, target) == ([], b"a")
        target.rows("SELECT lo_put(7, 0, 'b')")
        assert mirror(source, target) == (["large-objects"], b"b")
        assert mirror(target, source) == ([], b"b")
        source.rows("SELECT lo_put(7, 0, 'c')")
        assert mirror(target, source) == (["large-objects"], b"c")
        source.rows("SELECT lo_unlink(7)")
        assert mirror(target, source) == ([], b"b")


@pytest.mark.costly
def test_a_large_object_that_is_overwritten_during_the_comparison_fails_the_switch():
    with two_servers() as (source, target):
        source.rows("SELECT lo_from_bytea(7, 'a')")
        sides = Sides(source, target, lambda _: source.rows("SELECT lo_put(7, 0, 'b')"), Selection(), skip_errors=False)
        with pytest.raises(QueryError, match="still writing to large objects"):
            large_objects.mirror(sides, source, target, at_rest=True)


@pytest.mark.costly
def test_a_locale_for_which_icu_stands_in_is_a_loss():
    with EmbeddedClient(None, "shardforge", "") as node, closing(Server("a side", node.dsn)) as source:
        source.rows("CREATE DATABASE d LOCALE 'sv_SE.UTF-8'")
        with closing(database.connect(source, "d")) as swedish:
            for name in ("es_ES", "de_DE"):
                swedish.rows(f"CREATE COLLATION public.{name} (locale = '{name}.UTF-8')")
                swedish.rows(f"CREATE TABLE public.t_{name} (a text COLLATE public.{name})")
            lost = [one.what for one in database.notes(swedish, swedish) if one.loss == "locale"]
        assert lost == ["locale es_ES.UTF-8", "locale sv_SE.UTF-8"]


def test_other_letters_are_a_loss_if_citext_compares_by_them():
    plain, unicode = "LC_COLLATE 'C' LC_CTYPE 'C'", "LC_COLLATE 'C' LC_CTYPE 'C.UTF-8'"
    builtin = f"{unicode} LOCALE_PROVIDER 'builtin' BUILTIN_LOCALE 'C'"
    assert not database.changes_comparisons(plain, unicode, has_citext=False)
    assert database.changes_comparisons(plain, unicode, has_citext=True)
    assert database.changes_comparisons(builtin, unicode, has_citext=True)
    assert not database.changes_comparisons("LC_COLLATE 'C.utf8' LC_CTYPE 'C.utf8'", unicode, has_citext=True)
    assert database.changes_comparisons("LC_COLLATE 'de_DE.UTF-8' LC_CTYPE 'C.UTF-8'", unicode, has_citext=False)
