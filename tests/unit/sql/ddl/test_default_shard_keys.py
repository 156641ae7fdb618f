"""A schema's default shard key: the label that sets it, and the new tables that get it."""

from __future__ import annotations

from unittest.mock import PropertyMock

import pytest

from shardforge.node import Node
from shardforge.sql.session.session import Session
from shardforge.versions import OLDEST, VersionGate
from tests.beside_writers import described
from tests.fixtures import session_after
from tests.inprocess import answer, run, run_each, run_script, session_of

LABEL = "SECURITY LABEL FOR shardforge ON SCHEMA app IS"
session = session_after("CREATE SCHEMA app", f"{LABEL} 'shard_key=org'", "SET search_path = app")


async def layout(session: Session, name: str = "t") -> tuple[int, ...] | str:
    sharding = (await described(session, name)).sharding
    return sharding.shard_key or sharding.kind


async def test_new_tables_that_have_the_column_get_it(session: Session) -> None:
    expected = {
        "TABLE t (id int, org int, PRIMARY KEY (org, id))": (2,),
        "TABLE t AS SELECT 1 AS org": (1,),
        "TABLE t (org int) WITH (fillfactor = 70)": (1,),
        "TABLE t (id int)": "range",
        "TABLE t (id int, org int) WITH (shard_key = 'id')": (1,),
        "TABLE t (org int) WITH (sharding = 'hash')": "hash",
        "TABLE public.t (org int)": "range",
        "TEMPORARY TABLE t (org int)": "range",
        "MATERIALIZED VIEW t AS SELECT 1 AS org": "range",
    }
    await run(session, "SET search_path = app, public")
    for definition, wanted in expected.items():
        await run_each(session, "BEGIN", f"CREATE {definition}")
        assert not session.notices, definition
        assert await layout(session) == wanted, definition
        await run(session, "ROLLBACK")


async def test_a_table_needs_every_column_of_the_key(session: Session) -> None:
    await run(session, f"""{LABEL} ' shard_key = org, "a,b"'""")
    assert await run(session, "SELECT label FROM pg_seclabel") == [('shard_key=org,"a,b"',)]
    await run_each(session, 'CREATE TABLE t ("a,b" int, org int)', "CREATE TABLE half (org int)")
    assert (await layout(session), await layout(session, "half")) == ((2, 1), "range")


@pytest.mark.parametrize("column", ["org numeric", "org json", "id int, org int GENERATED ALWAYS AS (id) VIRTUAL"])
async def test_a_table_that_cannot_take_it_gets_a_notice(session: Session, column: str) -> None:
    await run(session, f"CREATE TABLE t ({column})")
    [(severity, notice)] = session.notices
    assert (severity, notice.message) == ("NOTICE", 'table "t" does not get the default shard key of schema "app"')
    assert notice.detail
    assert await layout(session) == "range"


async def test_a_table_keeps_its_key_when_the_default_goes_and_loses_it_by_reset(session: Session) -> None:
    await run_each(session, "CREATE TABLE t (org int)", f"{LABEL} NULL", "CREATE TABLE later (org int)")
    assert await run(session, "TABLE pg_seclabel") == []
    assert await run(session, "SELECT reloptions::text FROM pg_class WHERE relname = 't'") == [("{shard_key=org}",)]
    assert (await layout(session), await layout(session, "later")) == ((1,), "range")
    await run_each(session, f"{LABEL} 'shard_key=org'", "ALTER TABLE t RESET (shard_key)")
    assert await layout(session) == "range"


async def test_a_partition_follows_its_parent_instead(session: Session) -> None:
    await run_script(
        session,
        """CREATE TABLE public.t (org int, day int) PARTITION BY LIST (day);
        CREATE TABLE made PARTITION OF public.t FOR VALUES IN (1);
        CREATE TABLE brought (LIKE made); ALTER TABLE public.t ATTACH PARTITION brought DEFAULT""",
    )
    assert (await layout(session, "made"), await layout(session, "brought")) == ("range", "range")


async def test_the_restore_of_a_dump_does_not_apply_it(session: Session) -> None:
    await run(session, "SET check_function_bodies = false")
    await run_each(session, "SELECT set_config('search_path', '', false)", "CREATE TABLE app.dumped (org int)")
    await run_each(session, "SET search_path = ''", "CREATE TABLE app.written (org int)")
    assert (await layout(session, "app.dumped"), await layout(session, "app.written")) == ("range", (1,))


async def test_an_application_with_an_empty_search_path_gets_it(session: Session) -> None:
    await run_each(session, "SELECT set_config('search_path', '', false)", "CREATE TABLE app.t (org int)")
    assert await layout(session, "app.t") == (1,)


async def test_it_stays_with_a_renamed_schema_and_goes_into_a_copy(node: Node, session: Session) -> None:
    await run(session, "CREATE DATABASE model")
    model = session_of(node, database="model")
    await run_each(model, "CREATE SCHEMA app", f"{LABEL} 'shard_key=org'", 'ALTER SCHEMA app RENAME TO "App"')
    await model.close()
    await run(session, "CREATE DATABASE copied TEMPLATE model")
    copied = session_of(node, database="copied")
    columns = "objoid::regnamespace::text, classoid::regclass::text, objtype, objname, provider, label"
    assert await run(copied, f"SELECT {columns} FROM pg_seclabels") == [
        ('"App"', "pg_namespace", "schema", '"App"', "shardforge", "shard_key=org")
    ]
    await run(copied, 'CREATE TABLE "App".t (org int)')
    assert await layout(copied, '"App".t') == (1,)


async def test_other_labels_are_refused(session: Session) -> None:
    refused = {
        f"{LABEL} 'org'": "22023",
        f"{LABEL} 'shard_key='": "22023",
        f"{LABEL} 'shard_key=a,'": "22023",
        f"{LABEL} 'sharding=hash'": "22023",
        f"{LABEL} 'shard_key=a, a'": "42701",
        "SECURITY LABEL FOR selinux ON SCHEMA app IS NULL": "22023",
        "SECURITY LABEL FOR shardforge ON SCHEMA absent IS NULL": "3F000",
        "SECURITY LABEL FOR shardforge ON SCHEMA pg_catalog IS 'shard_key=a'": "0A000",
        "SECURITY LABEL FOR shardforge ON DATABASE shardforge IS 'shard_key=a'": "0A000",
    }
    assert {sql: await answer(session, sql) for sql in refused} == refused
    assert await run(session, "SELECT label FROM pg_seclabel") == [("shard_key=org",)]


async def test_only_the_owner_sets_it(session: Session) -> None:
    await run_each(session, "CREATE ROLE ada", "GRANT ALL ON SCHEMA app TO ada", "SET ROLE ada")
    assert await answer(session, f"{LABEL} NULL") == "42501"
    await run_each(session, "RESET ROLE", "ALTER SCHEMA app OWNER TO ada", "SET ROLE ada")
    await run(session, "SECURITY LABEL ON SCHEMA app IS 'shard_key=shop'")
    assert await run(session, "SELECT label FROM pg_seclabel") == [("shard_key=shop",)]


async def test_an_event_trigger_sees_the_schema(session: Session) -> None:
    await run_script(
        session,
        """CREATE TABLE seen (tag text, name text);
        CREATE FUNCTION note() RETURNS event_trigger LANGUAGE plpgsql AS $$BEGIN
            INSERT INTO seen SELECT command_tag, object_identity FROM pg_event_trigger_ddl_commands(); END$$;
        CREATE EVENT TRIGGER note ON ddl_command_end EXECUTE FUNCTION note()""",
    )
    await run(session, f"{LABEL} NULL")
    assert await run(session, "TABLE seen") == [("SECURITY LABEL", "app")]


async def test_it_waits_for_the_upgrade(session: Session, monkeypatch: pytest.MonkeyPatch) -> None:
    await run(session, f"{LABEL} NULL")
    monkeypatch.setattr(VersionGate, "version", PropertyMock(return_value=OLDEST), raising=False)
    assert await answer(session, f"{LABEL} 'shard_key=org'") == "55000"
