"""A database tells a version of PostgreSQL, and has that version's catalog."""

from __future__ import annotations

import pytest

from shardforge.node import Node
from shardforge.sql.session.session import Session
from tests.inprocess import failure, run, run_script, run_text, running_node, session_of
from tests.wire import TRUSTING, Wire, query

TELL = "ALTER DATABASE {} SET shardforge.postgresql_version = {}"


async def tell(session: Session, version: int, database: str = "shardforge") -> None:
    await run(session, TELL.format(database, version))


async def test_clients_learn_the_version_at_start_up_and_when_it_changes() -> None:
    async with running_node(TRUSTING) as node:
        session = session_of(node)
        await tell(session, 17, "template1")
        await run(session, "CREATE DATABASE test")
        async with await Wire.connect(node, database="test") as client:
            assert (b"S", b"server_version\x0017.0 (ShardForge)\x00") in client.greeting
            await tell(session, 18, "test")
            client.send(query("SELECT 1"))
            assert (b"S", b"server_version\x0018.0 (ShardForge)\x00") in [await client.read() for _ in range(4)]
        assert await run(session, "SHOW server_version_num") == [("150000",)]


async def test_cached_plans_and_kept_rows_follow_the_version(one: Session, other: Session) -> None:
    asked = """SELECT version(), to_jsonb(c) ? 'relallfrozen', relnatts, to_regclass('pg_stat_checkpointer') > 0,
        ARRAY(SELECT name FROM pg_settings WHERE name IN ('lc_collate', 'transaction_timeout'))::text
        FROM pg_class c WHERE relname = 'pg_database'"""
    answers = {
        15: (False, 16, None, "{lc_collate}"),
        16: (False, 17, None, "{}"),
        17: (False, 18, True, "{transaction_timeout}"),
        18: (True, 18, True, "{transaction_timeout}"),
    }
    for version in (15, 18, 16, 17, 15):
        await tell(one, version)
        assert await run(other, asked) == [(f"PostgreSQL {version}.0 (ShardForge)", *answers[version])]
    await run(one, "BEGIN")
    await tell(one, 18)
    assert [(await run(session, asked))[0][1:] for session in (one, other)] == [answers[18], answers[15]]
    await run(one, "ROLLBACK")
    assert await run(one, "SHOW shardforge.postgresql_version") == [("15",)]


async def test_only_a_database_has_a_version_and_only_a_known_one(session: Session) -> None:
    for value in (14, 19, "'x'", 16.1):
        assert (await failure(session, TELL.format("shardforge", value))).sqlstate == "22023"
    for place in ("", "ALTER SYSTEM", "ALTER ROLE shardforge", "ALTER ROLE shardforge IN DATABASE postgres"):
        assert (await failure(session, f"{place} SET shardforge.postgresql_version = 16")).sqlstate == "55P02"


async def test_a_change_of_the_version_breaks_no_view(node: Node) -> None:
    inside, outside = session_of(node), session_of(node, database="postgres")
    await run(inside, "CREATE MATERIALIZED VIEW harmless AS SELECT relname, 'x' AS x FROM pg_class WHERE false")
    for text in ("SELECT daticulocale FROM pg_database", "SELECT substream FROM pg_subscription"):
        await run(inside, f"CREATE VIEW v AS {text}")
        for session in (inside, outside):
            assert (await failure(session, TELL.format("shardforge", 17))).sqlstate == "2BP01"
        await run(inside, "DROP VIEW v")
    await tell(outside, 17)


async def test_version_15_shows_only_privileges_that_it_knows(session: Session) -> None:
    asked = """SELECT relacl[2:], has_table_privilege('ann', oid, 'MAINTAIN'),
        has_table_privilege('bob', oid, 'MAINTAIN'),
        (SELECT count(*) FROM pg_auth_members WHERE member = 'cy'::regrole) FROM pg_class WHERE relname = 't'"""
    await run_script(
        session,
        """CREATE TABLE t (); CREATE ROLE ann; CREATE ROLE bob; CREATE ROLE cy IN ROLE pg_maintain;
        GRANT ALL ON t TO ann; GRANT MAINTAIN ON t TO bob; GRANT ann TO cy WITH INHERIT FALSE, SET FALSE""",
    )
    assert (await run_text(session, asked))[0] == [["{ann=arwdDxt/shardforge}", "f", "t", "0"]]
    await tell(session, 17)
    assert (await run_text(session, asked))[0] == [["{ann=arwdDxtm/shardforge,bob=m/shardforge}", "t", "t", "2"]]
    await tell(session, 15)
    await run(session, "REVOKE ALL ON t FROM bob")
    assert (await run_text(session, asked))[0] == [["{ann=arwdDxt/shardforge}", "f", "f", "0"]]


@pytest.mark.parametrize(
    ("script", "catalog", "needed"),
    [
        ("GRANT ann TO bob WITH SET FALSE", "pg_auth_members", 16),
        ("GRANT ann TO bob WITH INHERIT FALSE", "pg_auth_members", 16),
        ("GRANT ann TO bob WITH INHERIT FALSE, SET FALSE", "pg_auth_members", 16),
        ("ALTER ROLE bob NOINHERIT; GRANT ann TO bob WITH INHERIT TRUE", "pg_auth_members", 16),
        (f"{TELL.format('shardforge', 16)}; ALTER ROLE bob CREATEROLE", "pg_auth_members", 16),
        ("GRANT pg_maintain TO bob", "pg_auth_members", 17),
        ("GRANT MAINTAIN ON t TO bob", "pg_default_acl", 17),
        ("ALTER DEFAULT PRIVILEGES GRANT MAINTAIN ON TABLES TO bob", "pg_default_acl", 17),
        ("ALTER TABLE t ADD NOT NULL n NOT VALID", "pg_default_acl", 18),
    ],
)
async def test_a_dump_fails_if_its_version_would_change_a_right(session: Session, script, catalog, needed) -> None:
    as_dump = "SELECT pg_catalog.set_config('search_path', '', false)"
    await run_script(
        session,
        f"""CREATE TABLE t (n int); CREATE ROLE ann CREATEROLE; CREATE ROLE bob; GRANT ALL ON t TO ann;
        GRANT pg_monitor TO bob WITH ADMIN TRUE, SET TRUE; {as_dump}; TABLE {catalog}; RESET search_path""",
    )
    for statement in script.split(";"):
        await run(session, statement)
    await tell(session, needed - 1)
    await run_script(session, f"TABLE {catalog}; SET search_path = ''; TABLE {catalog}; {as_dump}")
    refusal = await failure(session, f"TABLE {catalog}")
    assert (refusal.sqlstate, f"version = {needed}" in refusal.hint) == ("0A000", True)
    await tell(session, needed)
    await run(session, f"TABLE {catalog}")


async def test_the_owners_code_does_not_run_with_the_search_path_of_a_maintainer(session: Session) -> None:
    await run_script(
        session,
        """CREATE FUNCTION f(int) RETURNS int IMMUTABLE LANGUAGE plpgsql
            AS $$ BEGIN RAISE WARNING '%', current_setting('search_path'); RETURN $1; END $$;
        CREATE MATERIALIZED VIEW m AS SELECT f(a) AS a FROM generate_series(1, 1) a; CREATE INDEX i ON m (f(a));
        CREATE ROLE ann IN ROLE pg_maintain; SET ROLE ann; CLUSTER m USING i""",
    )
    for text in ("REFRESH MATERIALIZED VIEW m", "REINDEX TABLE m", "REINDEX INDEX CONCURRENTLY i", "ANALYZE m"):
        session.notices.clear()
        await run(session, text)
        assert {notice.message for _, notice in session.notices} == {"pg_catalog, pg_temp"}, text


async def test_newer_options_of_replication_are_obeyed_or_refused() -> None:
    start = "START_REPLICATION SLOT s LOGICAL 0/0 (proto_version '4', streaming 'parallel', publication_names 'p', {})"
    subscribe = "CREATE SUBSCRIPTION s CONNECTION 'host=127.0.0.1' PUBLICATION p WITH (connect = false, {})"
    async with running_node(TRUSTING) as node, await Wire.connect(node, replication="database") as client:
        session = session_of(node)
        await tell(session, 18)
        for option in ("origin = none", "failover", "run_as_owner = false"):
            assert (await failure(session, subscribe.format(option))).sqlstate == "0A000"
        await run(session, subscribe.format("streaming = parallel, run_as_owner = true"))
        assert await run(session, "SELECT substream, suborigin FROM pg_subscription") == [("t", "any")]
        await run(session, "CREATE PUBLICATION p")
        await client.ask(query("CREATE_REPLICATION_SLOT s LOGICAL pgoutput (SNAPSHOT 'nothing', FAILOVER false)"))
        assert (await client.ask(query(start.format("origin 'none'"))))[0].startswith("ERROR 0A000")
        client.send(query(start.format("origin 'any'")))
        assert (await client.read())[0] == b"W"


async def test_the_planner_estimates_by_restored_statistics(node: Node, session: Session) -> None:
    place = "'schemaname', 'public', 'relname', 't'"
    await run_script(
        session,
        f"""CREATE TABLE t (a int); SELECT pg_restore_relation_stats({place}, 'reltuples', 8000::real);
        SELECT pg_restore_attribute_stats({place}, 'attname', 'a', 'inherited', false,
            'most_common_vals', '{{7}}', 'most_common_freqs', '{{0.25}}'::real[])""",
    )
    assert await run(session, f"SELECT pg_restore_relation_stats({place}, 'reltuples', 'NaN'::real)") == [(False,)]
    await run_script(session, "CREATE VIEW sevens AS SELECT * FROM t WHERE a = 7")  # its 7 is no parameter
    assert "rows=2000" in (await run(session_of(node), "EXPLAIN TABLE sevens"))[0][0]
