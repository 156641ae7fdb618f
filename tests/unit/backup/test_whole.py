"""A restore into an empty cluster brings the same cluster, whatever the empty one has done before."""

from __future__ import annotations

from unittest.mock import patch

import pytest

from shardforge.backup.creation import create
from shardforge.backup.local import FINISHED_NOTICE
from shardforge.backup.plan import new_oids_notice
from shardforge.backup.recovery import restore
from shardforge.cli.trial import trial_restore
from shardforge.errors import DatabaseError
from shardforge.node import Node
from shardforge.sql.session.session import Session
from tests.doors import open_doors
from tests.inprocess import failure, run, run_script, session_of
from tests.unit.backup.test_parts import Site, backed_up, elsewhere

ORDER = "BEGIN; SET LOCAL shardforge.commit_key = '{0}'; INSERT INTO orders (item) VALUES ('{0}'); COMMIT"
SHOP = f"""
CREATE ROLE boss SUPERUSER; CREATE TABLE orders (id serial UNIQUE, item text); CREATE ROLE clerk LOGIN;
CREATE SEQUENCE gone; DROP SEQUENCE gone; TRUNCATE orders; CREATE SCHEMA app; CREATE TYPE app.mood AS ENUM ('ok');
CREATE FUNCTION f() RETURNS int RETURN 1; CREATE DATABASE shop OWNER clerk;
CREATE TABLE named AS SELECT 'orders'::regclass, 'clerk'::regrole, 'app'::regnamespace, 'app.mood'::regtype,
    'f'::regproc, (SELECT oid FROM pg_database WHERE datname = 'shop');
{ORDER.format("tea")}"""
NAMES = """SELECT concat_ws(' ', regclass, regrole, regnamespace, regtype, regproc, datname)
    FROM named JOIN pg_database USING (oid)"""
DOUBLES = """SELECT oid FROM (SELECT oid FROM pg_class UNION ALL SELECT oid FROM pg_roles UNION ALL
    SELECT oid FROM pg_database UNION ALL SELECT oid FROM pg_namespace) o GROUP BY 1 HAVING count(*) > 1"""


async def assert_is_the_shop(site: Site) -> None:
    assert await site.value(NAMES) == "orders clerk app app.mood f shop"
    await run_script(site.session, f"{ORDER.format('tea')}; {ORDER.format('cake')}; CREATE TABLE later (n serial)")
    assert await run(site.session, "SELECT item FROM orders ORDER BY id") == [("tea",), ("cake",)]
    assert await run(site.session, DOUBLES) == []


async def interrupt(site: Site) -> str:
    """Let a restore write all its rows, and return its name."""
    with patch.object(site.cluster, "finish_restore", side_effect=EOFError) as finish, pytest.raises(EOFError):
        await site.restore(database="")
    return finish.call_args.args[0]


@pytest.mark.parametrize(
    "past",
    [
        "",
        f"CREATE ROLE boss; CREATE TABLE orders (id serial, item text); {ORDER.format('cake')}; DROP TABLE orders",
        "CREATE ROLE clerk; CREATE DATABASE shop; CREATE SCHEMA app; CREATE ROLE boss",
        "CREATE TEMP TABLE t (); DROP TABLE t; DROP SCHEMA public; CREATE SCHEMA public",
    ],
    ids=["new", "dropped rows", "namesakes", "other schemas"],
)
async def test_oids_and_commit_keys_are_the_same(past: str) -> None:
    async with backed_up(SHOP) as site, elsewhere(site) as other:
        await run_script(other.session, past)
        assert await other.restore(database="") == []
        await assert_is_the_shop(other)
        await run(other.session, "CREATE TEMP TABLE t ()")


async def test_own_roles_databases_and_schemas_stay_and_no_session_becomes_another_role() -> None:
    own = """CREATE ROLE guest LOGIN; CREATE ROLE clerk; GRANT clerk TO guest; CREATE DATABASE spare OWNER guest;
        CREATE SCHEMA mine AUTHORIZATION clerk"""
    async with backed_up(SHOP) as site, elsewhere(site, own) as other:
        assert await other.value("SELECT 'guest'::regrole::oid") == await site.value("SELECT 'boss'::regrole::oid")
        guest, ended = Session(other.node.instance, user="guest", database="shardforge"), []
        other.node.instance.interrupt_session = lambda session, _: ended.append(session)
        await other.restore(database="")
        assert ended == [guest]
        await assert_is_the_shop(other)
        kept = """SELECT pg_has_role('guest', 'clerk', 'member'), datdba::regrole::text, nspowner::regrole::text
            FROM pg_database, pg_namespace WHERE datname = 'spare' AND nspname = 'mine'"""
        assert await run(other.session, kept) == [(True, "guest", "clerk")]
        await run(session_of(other.node, database="spare"), "CREATE TABLE public.t ()")
        assert (await failure(other.session, "CREATE ROLE guest")).sqlstate == "42710"


async def test_what_every_cluster_begins_with_does_not_come_back() -> None:
    changed = "ALTER DATABASE postgres RENAME TO shop; DROP SCHEMA public"
    async with backed_up(changed) as site, elsewhere(site) as other:
        assert await other.restore(database="") == ['database "postgres" is removed: the backup has none']
        for query in ("SELECT oid, datname FROM pg_database ORDER BY 1", "SELECT oid FROM pg_namespace ORDER BY 1"):
            assert await run(other.session, query) == await run(site.session, query)


async def test_settings_come_back_or_are_named() -> None:
    theirs = "ALTER SYSTEM SET log_statement = ddl; ALTER SYSTEM SET app.shop = 7; ALTER SYSTEM SET backup.keep = '1d'"
    ours = "ALTER SYSTEM SET app.shop = 1; ALTER SYSTEM SET backup.keep = '9d'"
    async with backed_up(theirs) as site, elsewhere(site, ours) as other:
        assert await other.restore(database="") == [
            'setting "app.shop" is replaced by that of the backup',
            'setting "backup.keep" is left out: each cluster has its own schedule of backups',
        ]
        expected = {"log_statement": "ddl", "app.shop": "7", "backup.keep": "9d"}
        assert other.node.instance.live.altered == expected


async def test_a_cluster_in_use_gets_copies_and_is_told_so() -> None:
    async with (
        backed_up("CREATE TABLE t AS SELECT 1; ALTER SYSTEM SET app.shop = 7") as site,
        elsewhere(site, "CREATE DATABASE used") as other,
    ):
        await run(session_of(other.node, database="used"), "CREATE TABLE own ()")
        expected = [new_oids_notice("this cluster is not empty"), 'setting "app.shop" is left out']
        assert await other.restore(database="") == expected
        assert await other.value("TABLE t") == 1


async def test_an_interrupted_restore_leaves_nothing_to_one_of_an_earlier_moment() -> None:
    async with backed_up(SHOP, ORDER.format("cake")) as site, elsewhere(site) as other:
        [earlier] = await site.archive.backups()
        await create(site.cluster, site.archive)
        name = await interrupt(other)
        await restore(other.cluster, other.archive, earlier.until)
        with pytest.raises(DatabaseError, match="conflicts with it"):
            await other.restore(database="")
        await other.cluster.cancel_restore(name)
        assert await other.value("SELECT count(*) FROM orders") == 1
        await assert_is_the_shop(other)


async def test_a_restore_waits_for_ddl_and_keeps_what_was_made_meanwhile() -> None:
    async with backed_up(SHOP) as site, elsewhere(site, "CREATE TABLE t (); DROP TABLE t") as other:
        name = await interrupt(other)
        await run_script(other.session, "BEGIN; CREATE TABLE mine AS SELECT 5; CREATE TABLE orders ()")
        with pytest.raises(DatabaseError, match="uncommitted definitions"):
            await other.cluster.finish_restore(name)
        await run(other.session, "COMMIT")
        with pytest.raises(DatabaseError, match='table "orders" was created after the restore began'):
            await other.cluster.finish_restore(name)
        await run(other.session, "DROP TABLE orders")
        await other.restore(database="")
        await assert_is_the_shop(other)
        assert await other.value("TABLE mine") == 5


async def test_a_finished_restore_is_done_again_only_when_its_tables_are_gone() -> None:
    async with backed_up("CREATE TABLE t AS SELECT 1", "DROP TABLE t") as site:
        for _ in range(2):
            assert await site.restore(database="") == []
            assert await site.restore(database="") == [FINISHED_NOTICE]
            assert await run(site.session, "TABLE t") == [(1,)]
            await run_script(site.session, "INSERT INTO t VALUES (2); DROP TABLE t")


async def test_the_trial_accepts_all_kinds_of_indexes_and_finds_an_orphan() -> None:
    made = """CREATE TABLE t (id int PRIMARY KEY, up int REFERENCES t, doc jsonb); CREATE INDEX ON t USING gin (doc);
        INSERT INTO t VALUES (1, 1, '{"a": 1, "b": 2}')"""
    async with backed_up(made, "SET session_replication_role = replica; INSERT INTO t VALUES (2, 9)") as site:
        sound = await trial_restore(site.archive, None, lambda *_: None)
        assert not sound.states
        assert 'database "shardforge": 1 tables, 1 rows, their indexes agree' in sound.lines
        await create(site.cluster, site.archive)
        broken = await trial_restore(site.archive, None, lambda *_: None)
        assert broken.states == {"broken"}
        assert "orphans: 1" in broken.lines[0]


@pytest.mark.usefixtures("unthrottled")
async def test_the_trials_node_admits_no_user_of_the_machine() -> None:
    nodes, doors = [], []

    def made(*arguments):
        nodes.append(Node(*arguments))
        return nodes[0]

    async def restore_and_knock(*arguments, **options):
        await restore(*arguments, **options)
        doors.append(await open_doors(nodes[0]))

    async with backed_up("CREATE TABLE t (n int)") as site:
        with patch.multiple("shardforge.cli.trial", Node=made, restore=restore_and_knock):
            await trial_restore(site.archive, None, lambda *_: None)
    assert doors == [set()]


async def test_a_slot_stays_with_its_database() -> None:
    async with backed_up("CREATE DATABASE shop") as site, elsewhere(site, "CREATE DATABASE spare") as other:
        spare = session_of(other.node, database="spare")
        await run(spare, "SELECT pg_create_logical_replication_slot('s', 'pgoutput')")
        await spare.close()
        await other.restore(database="")
        assert await other.value("SELECT database FROM pg_replication_slots") == "spare"


async def test_the_command_says_that_other_rules_decide_the_next_login() -> None:
    async with backed_up("ALTER SYSTEM SET security.authentication = trust") as site, elsewhere(site) as other:
        [notice] = await other.restore(database="")
        assert 'setting "security.authentication" from the backup applies to the next login' in notice
