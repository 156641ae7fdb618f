"""Event triggers in a cluster. Their agreement with PostgreSQL is recorded in golden/routines/triggers/event_*."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import PropertyMock

import pytest

from shardforge.errors import DatabaseError
from shardforge.node import Node
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.descriptors import Database, Role
from shardforge.sql.session.session import Session
from shardforge.versions import NEWEST, OLDEST, VersionGate
from tests.inprocess import answer, failure, run, run_each, run_script, running_node, session_of
from tests.locks import begin_waiting
from tests.three_nodes import Three, until
from tests.unit.backup.test_parts import backed_up, elsewhere
from tests.unit.sql.ddl.test_extensions import with_folder, write

EVENTS = ("ddl_command_start", "table_rewrite", "sql_drop", "ddl_command_end")
TELL = """CREATE FUNCTION tell() RETURNS event_trigger LANGUAGE plpgsql AS $$
    BEGIN RAISE NOTICE '%', TG_EVENT; END $$"""
TELLING = "; ".join([TELL, *(f"CREATE EVENT TRIGGER {event} ON {event} EXECUTE FUNCTION tell()" for event in EVENTS)])
REFUSING = """CREATE FUNCTION refuse() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'frozen'; END $$;
    CREATE EVENT TRIGGER frozen ON ddl_command_start EXECUTE FUNCTION refuse()"""
LISTING = """CREATE FUNCTION list() RETURNS event_trigger LANGUAGE plpgsql AS $$ DECLARE c record; BEGIN
        FOR c IN SELECT * FROM pg_event_trigger_ddl_commands() LOOP
            RAISE WARNING '% % %', c.command_tag, c.object_identity, c.in_extension;
        END LOOP;
    END $$;
    CREATE EVENT TRIGGER listing ON ddl_command_end EXECUTE FUNCTION list()"""
OFF = {"event_triggers": "off"}
KEPT = {"work_mem": "8MB"}


def told(session: Session) -> list[str]:
    messages = [notice.message for _, notice in session.notices]
    session.notices.clear()
    return messages


async def test_a_retried_statement_fires_each_event_once(one: Session, two: Session) -> None:
    await run_script(one, f"CREATE TABLE t (a int, b int); {TELLING}")
    await run_each(one, "BEGIN", "ALTER TABLE t ADD c int")
    waiting = await begin_waiting(two, "ALTER TABLE t ALTER a TYPE bigint, DROP b")
    await run(one, "COMMIT")
    await waiting
    assert told(two) == list(EVENTS)


async def test_a_command_reports_the_table_that_it_found_after_its_wait(one: Session, two: Session) -> None:
    await run_script(one, f"CREATE TABLE t (); CREATE TABLE newer (); {LISTING}")
    await run_each(one, "BEGIN", "ALTER TABLE t RENAME TO older", "ALTER TABLE newer RENAME TO t")
    waiting = await begin_waiting(two, "ALTER TABLE t RENAME TO newest")
    await run(one, "COMMIT")
    await waiting
    assert told(two) == ["ALTER TABLE public.newest f"]


async def test_a_trigger_from_one_node_fires_once_at_each_other(three: Three) -> None:
    first, *others = map(session_of, three.nodes.values())
    await run_script(first, f"CREATE TABLE t (a int, b0 int, b1 int); {TELLING}")
    for number, session in enumerate(others):
        await run(session, f"ALTER TABLE t ALTER a TYPE int USING a + 1, DROP b{number}")
        assert (told(session), told(first)) == (list(EVENTS), [])
    await run(others[0], "ALTER EVENT TRIGGER ddl_command_start DISABLE")
    await run(others[1], "CREATE TABLE u ()")
    assert told(others[1]) == ["ddl_command_end"]


async def test_a_rewrite_is_rejected_without_waiting_for_the_lock(one: Session, two: Session) -> None:
    await run_script(one, f"CREATE TABLE t (a int); {REFUSING.replace('ddl_command_start', 'table_rewrite')}")
    await run_each(one, "BEGIN", "INSERT INTO t VALUES (1)")
    await run(two, "SET lock_timeout = 1")
    assert await answer(two, "ALTER TABLE t ALTER a TYPE bigint") == "P0001"


async def test_a_rewrite_keeps_the_rows_that_its_trigger_writes(session: Session) -> None:
    script = """CREATE TABLE t (a int); INSERT INTO t SELECT generate_series(1, 1001);
        CREATE FUNCTION add() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO t VALUES (0); END';
        CREATE EVENT TRIGGER adding ON table_rewrite EXECUTE FUNCTION add()"""
    await run_script(session, script)
    await run(session, "ALTER TABLE t ALTER a TYPE bigint")
    assert await run(session, "SELECT count(*), min(a) FROM t") == [(1002, 0)]


@pytest.mark.parametrize("level", ["REPEATABLE READ", "SERIALIZABLE"])
async def test_a_rewrite_s_trigger_keeps_the_isolation_level(one: Session, two: Session, level: str) -> None:
    script = """CREATE TABLE t (a int); CREATE TABLE counter (n int); INSERT INTO counter VALUES (0);
        CREATE FUNCTION count_up() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
            RAISE NOTICE '%', (SELECT n FROM counter); UPDATE counter SET n = n + 1;
        END $$;
        CREATE EVENT TRIGGER counting ON table_rewrite EXECUTE FUNCTION count_up()"""
    await run_script(one, script)
    await run_each(one, f"BEGIN ISOLATION LEVEL {level}", "TABLE counter")
    await run(two, "UPDATE counter SET n = 10")
    assert (await answer(one, "ALTER TABLE t ALTER a TYPE bigint"), told(one)) == ("40001", ["0"])
    await run_each(one, "ROLLBACK", f"BEGIN ISOLATION LEVEL {level}", "TABLE counter")
    await run(two, "INSERT INTO t VALUES (1)")
    await run_each(one, "ALTER TABLE t ALTER a TYPE bigint", "COMMIT")
    assert await run(two, "SELECT * FROM t, counter") == [(1, 11)], "the rewrite itself must see the newest rows"


async def test_only_a_superuser_can_switch_triggers_off(session: Session) -> None:
    await run_script(session, f"CREATE ROLE ann; ALTER DATABASE shardforge OWNER TO ann; {REFUSING}")
    await run(session, "SET ROLE ann")
    for statement in (
        "SET event_triggers = off",
        "SELECT set_config('event_triggers', 'off', true)",
        "ALTER ROLE ann SET event_triggers = off",
        "ALTER DATABASE shardforge SET event_triggers = off",
    ):
        assert await answer(session, statement) == "42501", statement
    await run(session, "RESET ROLE")
    assert await answer(session, "CREATE TABLE t ()") == "P0001"
    await run_each(session, "SET event_triggers = false", "CREATE TABLE t ()", "RESET event_triggers")
    assert await answer(session, "DROP TABLE t") == "P0001"


@pytest.mark.parametrize(
    ("stored", "cleaned"),
    [
        (Role(1, "ann", login=False, settings=OFF | KEPT), Role(1, "ann", login=False, settings=KEPT)),
        (Database(1, "hers", settings={0: OFF | KEPT, 1: OFF}), Database(1, "hers", settings={0: KEPT})),
    ],
)
def test_the_switch_is_discarded_if_any_role_could_have_stored_it(stored: Role | Database, cleaned: object) -> None:
    row = codec.encode_row(0, stored, NEWEST)
    assert codec.decode_row(row) == (0, stored)
    for mark in (b"6", b"5", b""):
        assert codec.decode_row(mark + row[1:]) == (0, cleaned)


async def test_a_function_cannot_switch_triggers_off_for_its_creator(session: Session) -> None:
    frozen = REFUSING.replace("EXECUTE", "WHEN TAG IN ('CREATE TABLE') EXECUTE")
    await run_script(session, f"CREATE ROLE ann; GRANT CREATE ON SCHEMA public TO ann; {frozen}; SET ROLE ann")
    create = "CREATE PROCEDURE sneak() SET event_triggers = off LANGUAGE sql AS 'CREATE TABLE t ()'"
    assert "42501" in (await answer(session, create), await answer(session, "CALL sneak()"))


async def test_dropping_the_temporary_tables_of_an_ended_session_fires_nothing(node: Node, session: Session) -> None:
    leaving = session_of(node)
    await run(leaving, "CREATE TEMP TABLE scratch ()")
    await run_script(session, REFUSING)
    await leaving.close()
    await until(lambda: not any(session.catalog.tables()))


async def test_the_function_cannot_be_dropped_while_its_trigger_is_created(one: Session, two: Session) -> None:
    await run_each(one, TELL, "BEGIN", "CREATE EVENT TRIGGER e ON sql_drop EXECUTE FUNCTION tell()")
    waiting = await begin_waiting(two, "DROP FUNCTION tell")
    await run(one, "COMMIT")
    with pytest.raises(DatabaseError, match="other objects depend on it"):
        await waiting


async def test_copies_have_the_triggers_and_fire_none_while_they_are_made() -> None:
    script = f"CREATE TABLE t (n int); {REFUSING}; ALTER EVENT TRIGGER frozen ENABLE ALWAYS"
    async with backed_up(script) as site, elsewhere(site, "CREATE TABLE shifts_the_oids ()") as other:
        await site.restore(table="t", name="twin")
        await other.restore(name="restored")
        await run(other.session, "CREATE DATABASE copied TEMPLATE restored")
        for database in ("restored", "copied"):
            session = session_of(other.node, database=database)
            listed = await run(session, "SELECT evtname, evtenabled, evtfoid::regproc::text FROM pg_event_trigger")
            assert (listed, await answer(session, "DROP TABLE t")) == ([("frozen", "A", "refuse")], "P0001")
        await run(other.session, "DROP TABLE shifts_the_oids")


async def test_an_extension_s_script_fires_triggers_and_can_create_one(tmp_path: Path) -> None:
    write(
        tmp_path,
        "kit",
        f"CREATE TABLE part (); {REFUSING.replace('ddl_command_start', 'table_rewrite')}",
        "relocatable = true",
    )
    async with running_node(with_folder(tmp_path)) as node:
        session = session_of(node)
        await run_script(session, LISTING)
        await run(session, "CREATE EXTENSION kit")
        expected = ["CREATE TABLE public.part t", "CREATE FUNCTION public.refuse() t", "CREATE EXTENSION kit f"]
        assert told(session) == expected
        await run_each(session, "CREATE SCHEMA s", "ALTER EXTENSION kit SET SCHEMA s")
        assert "extension kit requires it" in (await failure(session, "DROP EVENT TRIGGER frozen")).message
        await run(session, "DROP EXTENSION kit")
        assert await run(session, "SELECT evtname FROM pg_event_trigger") == [("listing",)]


async def test_a_script_cannot_commit_because_its_statement_has_triggers(tmp_path: Path) -> None:
    write(tmp_path, "kit", "CREATE TABLE part (); ANALYZE part; SELECT 1 / 0")
    async with running_node(with_folder(tmp_path)) as node:
        session = session_of(node)
        await run_script(session, TELLING)
        assert await answer(session, "CREATE EXTENSION kit") == "22012"
        assert await run(session, "SELECT to_regclass('part')") == [(None,)]


async def test_the_members_of_a_built_in_extension_are_reported_as_dropped(session: Session) -> None:
    script = """CREATE TABLE dropped (type text, identity text);
        CREATE FUNCTION note() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
            INSERT INTO dropped SELECT object_type, object_identity FROM pg_event_trigger_dropped_objects();
        END $$;
        CREATE EVENT TRIGGER noting ON sql_drop EXECUTE FUNCTION note()"""
    await run_script(session, script)
    for name in ("citext", "unaccent", "vector"):
        await run_each(session, f"CREATE EXTENSION {name}", f"DROP EXTENSION {name}")
    expected = {("type", "public.citext[]"), ("text search template", "public.unaccent"), ("access method", "hnsw")}
    assert expected <= set(await run(session, "TABLE dropped"))


async def test_reindex_fires_triggers_from_version_17(session: Session) -> None:
    await run_script(session, f"CREATE TABLE t (a int PRIMARY KEY, b int UNIQUE); {LISTING}")
    await run(session, "REINDEX TABLE t")
    assert told(session) == []
    await run(session, "ALTER DATABASE shardforge SET shardforge.postgresql_version = 17")
    await run(session, "REINDEX TABLE t")
    assert told(session) == ["REINDEX public.t_b_key f"], "a primary key has no entries to rebuild"
    await run(session, "REINDEX INDEX CONCURRENTLY t_b_key")
    assert told(session) == ["REINDEX public.t_b_key f"]
    assert await answer(session, "CREATE EVENT TRIGGER e ON login EXECUTE FUNCTION list()") == "0A000"


async def test_event_triggers_wait_for_the_cluster_version(session: Session, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(VersionGate, "version", PropertyMock(return_value=OLDEST), raising=False)
    await run(session, TELL)
    error = await failure(session, "CREATE EVENT TRIGGER e ON sql_drop EXECUTE FUNCTION tell()")
    assert error.sqlstate == "55000"
    assert error.message == "event triggers cannot be used until the cluster's version is 0.7"
    for holder in ("ROLE", "DATABASE"):
        assert await answer(session, f"ALTER {holder} shardforge SET event_triggers = off") == "55000"
