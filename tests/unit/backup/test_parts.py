"""A part of a backup is restored among living objects that have changed since. It says what it leaves out."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from shardforge.backup.archive import Archive
from shardforge.backup.creation import create
from shardforge.backup.dependencies import Dependencies
from shardforge.backup.local import LocalCluster
from shardforge.backup.omissions import Omitted
from shardforge.backup.plan import Selection
from shardforge.backup.recovery import restore
from shardforge.errors import DatabaseError
from shardforge.node import Node
from shardforge.sim.workloads.backups import memory_archive
from tests.inprocess import failure, run, run_script, running_node, session_of
from tests.peers import until

VISITS = """
CREATE TABLE visit (id serial, day int, PRIMARY KEY (id, day)) PARTITION BY LIST (day);
CREATE TABLE visit_1 PARTITION OF visit FOR VALUES IN (1);
CREATE TABLE late PARTITION OF visit FOR VALUES IN (2);
INSERT INTO visit (day) SELECT 1 + n % 2 FROM generate_series(1, 10) n;
"""


class Site:
    """A node, and the backups that it restores."""

    def __init__(self, node: Node, archive: Archive) -> None:
        assert node.instance is not None, "running"
        self.node, self.archive = node, archive
        self.cluster, self.session = LocalCluster(node.instance), session_of(node)

    async def restore(self, table: str = "", name: str = "", database: str = "shardforge") -> list[str]:
        wanted = Selection(database, table, name)
        return (await restore(self.cluster, self.archive, wanted=wanted, accept=tuple(Omitted))).notices

    async def value(self, query: str) -> object:
        [(found,)] = await run(self.session, query)
        return found


@asynccontextmanager
async def backed_up(before: str, after: str = "") -> AsyncIterator[Site]:
    async with running_node() as node:
        site = Site(node, memory_archive())
        await run_script(site.session, before)
        await create(site.cluster, site.archive)
        await run_script(site.session, after)
        yield site


@asynccontextmanager
async def elsewhere(site: Site, script: str = "") -> AsyncIterator[Site]:
    async with running_node() as node:
        await run_script(session_of(node), script)
        yield Site(node, site.archive)


async def test_a_dropped_partition_can_be_attached_again_and_shares_the_sequence_of_its_table() -> None:
    async with backed_up(VISITS, "DROP TABLE late") as site:
        assert await site.restore("late") == [
            'table "late" is no longer a partition of table "visit": use ATTACH PARTITION to attach it again'
        ]
        await run(site.session, "ALTER TABLE visit ATTACH PARTITION late FOR VALUES IN (2)")
        await run_script(site.session, "INSERT INTO late (day) VALUES (2); INSERT INTO visit (day) VALUES (1)")
        assert await site.value("SELECT array[count(DISTINCT id), max(id)]::text FROM visit") == "{12,12}"


async def test_a_dropped_partitioned_table_comes_back_whole_and_a_copy_names_its_partitions_after_itself() -> None:
    tree = "SELECT string_agg(relid::text, ' ' ORDER BY relid::text) FROM pg_partition_tree('{}')"
    async with backed_up(VISITS, "DROP TABLE visit") as site:
        assert await site.restore("visit") == []
        assert await site.value(tree.format("visit")) == "late visit visit_1"
        assert await site.restore("visit", "old") == [
            'table "visit_1" is restored too, as "old_1"',
            'table "late" is restored too, as "old_late"',
        ]
        await site.restore("visit", "ä" * 40)
        assert await site.value(f"SELECT count(*) FROM {'ä' * 40}") == 10
        assert await site.value("SELECT max(octet_length(relname::text)) FROM pg_class") == 63
        assert await site.value("SELECT count(*) FROM visit") == 10


async def test_a_child_comes_back_alone_and_can_inherit_again() -> None:
    made = "CREATE TABLE up (a int CONSTRAINT fits CHECK (a > 0), b int); CREATE TABLE down () INHERITS (up)"
    async with backed_up(f"{made}; INSERT INTO down VALUES (1)", "DROP TABLE down") as site:
        [notice] = await site.restore("down")
        assert 'no longer inherits from table "up"' in notice
        await run(site.session, "ALTER TABLE down INHERIT up")
        assert await site.value("SELECT count(*) FROM up") == 1
        await run_script(site.session, "ALTER TABLE down NO INHERIT up; ALTER TABLE down DROP b, DROP CONSTRAINT fits")


async def test_a_family_loses_a_check_in_all_its_tables() -> None:
    made = """CREATE TABLE gone (); CREATE TABLE up (a oid CHECK (a <> 'gone'::regclass));
        CREATE TABLE down () INHERITS (up); INSERT INTO down VALUES (1)"""
    async with backed_up(made, "DROP TABLE up, down, gone") as site:
        assert await site.restore("up") == [
            'check constraint "up_a_check" is left out: it needs table "gone" as it was then'
        ]
        assert await site.value("SELECT tableoid::regclass::text FROM up") == "down"


async def test_a_table_without_its_database_does_not_mean_everything() -> None:
    async with backed_up(VISITS) as site, elsewhere(site) as other:
        with pytest.raises(DatabaseError, match="no database"):
            await other.restore("visit", database="")


async def test_a_changed_type_is_restored_with_all_that_is_made_of_it() -> None:
    made = """CREATE TYPE mood AS ENUM ('sad', 'ok'); CREATE TYPE spot AS (m mood); CREATE DOMAIN kept AS int;
        CREATE TABLE t (s spot, k kept); INSERT INTO t VALUES ('(ok)', 1)"""
    async with backed_up(made, "ALTER TYPE mood RENAME VALUE 'ok' TO 'fine'") as site:
        assert await site.restore("t", "copy") == [
            f'type "{name}" has changed: the backup\'s version is restored as "{name}1"' for name in ("spot", "mood")
        ]
        assert await site.value("SELECT c.s::text || t.s::text FROM copy c JOIN t USING (k)") == "(ok)(fine)"


async def test_each_link_that_is_cut_has_a_notice() -> None:
    made = """
        CREATE SEQUENCE shared; CREATE TABLE above (id int PRIMARY KEY);
        CREATE TABLE t (id int PRIMARY KEY DEFAULT nextval('shared'), a int REFERENCES above, up int REFERENCES t);
        CREATE TABLE below (t int REFERENCES t); CREATE VIEW v AS TABLE t; CREATE PUBLICATION p FOR TABLE t;
        CREATE RULE r AS ON DELETE TO t DO ALSO DELETE FROM above;
        CREATE TRIGGER g BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()"""
    async with backed_up(made) as site:
        assert sorted(await site.restore("t", "copy")) == [
            'foreign key "below_t_fkey" of table "below" does not refer to the restored table',
            'foreign key "t_a_fkey" is left out: its rows may not be in the other table',
            'publication "p" does not refer to the restored table',
            'rule "r" is left out',
            'sequence "shared" is not shared: the copy has its own, "shared1"',
            'trigger "g" is left out',
            'view "v" does not refer to the restored table',
        ]
        await run(site.session, "INSERT INTO t VALUES (7)")
        assert (await failure(site.session, "INSERT INTO copy (up) VALUES (7)")).sqlstate == "23503"


async def test_an_index_keeps_the_function_that_has_computed_its_entries() -> None:
    function = "CREATE OR REPLACE FUNCTION f(x int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT x + {}'"
    made = "CREATE TABLE t AS SELECT 1 AS n; CREATE UNIQUE INDEX ON t (f(n)); CREATE POLICY p ON t USING (f(n) > 0)"
    async with backed_up(f"{function.format(1)}; {made}", function.format(2)) as site:
        assert await site.restore("t", "copy") == [
            'function "f" has changed: the backup\'s version is restored as "f1"'
        ]
        assert (await failure(site.session, "INSERT INTO copy VALUES (1)")).sqlstate == "23505"
        await run_script(site.session, "DROP TABLE t; DROP INDEX t_f_idx1; DROP FUNCTION f1")
        assert "policy p on table copy" in (await failure(site.session, "DROP FUNCTION f")).detail


async def test_what_needs_a_missing_relation_or_extension_is_left_out() -> None:
    made = """
        CREATE EXTENSION pg_trgm; CREATE TABLE gone (id int);
        CREATE TABLE t (a text, b oid DEFAULT 'gone'::regclass CONSTRAINT known CHECK (b <> 'gone'::regclass));
        CREATE INDEX alike ON t USING gin (a gin_trgm_ops); INSERT INTO t VALUES ('text', 1);
        CREATE MATERIALIZED VIEW counted AS SELECT count(*) FROM gone; CREATE TABLE holder (g gone);
        COMMENT ON RULE "_RETURN" ON counted IS 'of the rule'; COMMENT ON TYPE counted[] IS 'of the array'"""
    async with backed_up(made, "DROP TABLE t, holder, gone CASCADE; DROP EXTENSION pg_trgm") as site:
        needs = 'it needs table "gone" as it was then'
        assert await site.restore("t") == [
            f'the default of column "b" is left out: {needs}',
            'index "alike" is left out: it needs extension "pg_trgm"',
            f'check constraint "known" is left out: {needs}',
        ]
        assert await site.restore("counted") == [f'materialized view "counted" is restored as a plain table: {needs}']
        assert await site.value("SELECT a || count FROM t, counted") == "text0"
        comments = "SELECT string_agg(description, ', ') FROM pg_description WHERE objoid >= 16384"
        assert await site.value(comments) == "of the array"
        with pytest.raises(DatabaseError, match='needs the row type of "gone"'):
            await site.restore("holder")


async def test_the_policies_of_a_copy_show_no_more_than_those_of_its_table() -> None:
    made = """
        CREATE ROLE clerk; CREATE TABLE banned AS SELECT 2 AS n; CREATE TABLE t AS SELECT generate_series(1, 5) AS n;
        GRANT SELECT ON t, banned TO clerk; ALTER TABLE t ENABLE ROW LEVEL SECURITY;
        CREATE POLICY small ON t USING (t.n < 4);
        CREATE POLICY allowed ON t AS RESTRICTIVE USING (NOT EXISTS (SELECT FROM banned WHERE banned.n = t.n))"""
    async with backed_up(made) as site:
        assert await site.restore("t", "same") == []
        await run_script(site.session, "DROP TABLE t; ALTER TABLE same RENAME n TO m; ALTER TABLE banned RENAME TO b")
        assert len(await site.restore("t", "closed")) == 2
        await run(site.session, "SET ROLE clerk")
        assert await run(site.session, "SELECT m FROM same ORDER BY m") == [(1,), (3,)]
        assert await run(site.session, "TABLE closed") == []


async def test_a_large_object_belongs_to_the_roles_of_the_same_names_in_another_cluster() -> None:
    made = """CREATE ROLE boss; CREATE ROLE clerk; SELECT lo_create(7); ALTER LARGE OBJECT 7 OWNER TO boss;
        GRANT SELECT ON LARGE OBJECT 7 TO clerk"""
    rights = "SELECT lomowner::regrole || ' ' || lomacl::text FROM pg_largeobject_metadata"
    async with backed_up(made) as site, elsewhere(site, "CREATE ROLE one; CREATE ROLE two") as other:
        await other.restore(database="")
        assert await other.value(rights) == "boss {boss=rw/boss,clerk=r/boss}"


async def test_a_restore_says_which_passwords_it_replaces() -> None:
    before = "ALTER ROLE shardforge PASSWORD 'old'; CREATE ROLE open; CREATE ROLE same; CREATE ROLE new PASSWORD 'x'"
    living = "ALTER ROLE shardforge PASSWORD 'mine'; CREATE ROLE open PASSWORD 'shut'; CREATE ROLE same"
    async with backed_up(before) as site, elsewhere(site, living) as other:
        assert await other.restore(database="") == [
            'the password of role "shardforge" is replaced by that of the backup',
            'the password of role "open" is removed: the backup has none',
        ]


async def test_a_copy_of_a_database_with_a_fixed_oid_leaves_that_database_alone(node: Node) -> None:
    site, postgres = Site(node, memory_archive()), session_of(node, database="postgres")
    await run(postgres, "CREATE TABLE t AS SELECT 1 AS n")
    await create(site.cluster, site.archive)
    await run(postgres, "UPDATE t SET n = 2")
    await site.restore(name="copy", database="postgres")
    assert await run(session_of(node, database="copy"), "TABLE t") == [(1,)]
    assert await run(session_of(node, database="postgres"), "TABLE t") == [(2,)]


async def test_a_table_does_not_land_in_the_schema_that_was_once_called_public() -> None:
    async with backed_up("CREATE TABLE t AS SELECT 1 AS n", "ALTER SCHEMA public RENAME TO old") as site:
        assert await site.restore("t") == ['schema "public" is restored too']
        assert await site.value("SELECT count(*) FROM public.t, old.t AS o") == 1


async def test_no_copy_of_a_database_is_linked_to_a_temporary_table() -> None:
    async with backed_up("CREATE TABLE up (n int); CREATE TEMP TABLE down () INHERITS (up)") as site:
        await site.restore(name="restored")
        await run(site.session, "CREATE DATABASE copied TEMPLATE shardforge")
        for database in ("restored", "copied"):
            session = session_of(site.node, database=database)
            assert await run(session, "SELECT relhassubclass FROM pg_class WHERE relname = 'up'") == [(False,)]
            await run_script(session, "ALTER TABLE up ADD m int; DROP TABLE up")


async def test_a_function_that_is_dropped_during_a_restore_comes_back_with_the_next_attempt() -> None:
    made = "CREATE FUNCTION f() RETURNS int RETURN 7; CREATE TABLE t (n int DEFAULT f())"
    async with backed_up(made, "DROP TABLE t") as site:
        await run_script(site.session, "BEGIN; DROP FUNCTION f")
        restoring = asyncio.ensure_future(site.restore("t"))
        locks = site.session.instance.catalog.locks
        await until(lambda: restoring.done() or not all(granted for *_, granted in locks.held()))
        await run(site.session, "COMMIT")
        with pytest.raises(DatabaseError, match="dropped meanwhile"):
            await restoring
        assert await site.restore("t") == ['function "f" is restored too']
        assert await run(site.session, "INSERT INTO t DEFAULT VALUES RETURNING n") == [(7,)]


async def test_a_plan_that_links_a_copy_to_a_living_table_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    async with backed_up(VISITS) as site:
        monkeypatch.setattr(Dependencies, "has", lambda *_: True)
        with pytest.raises(DatabaseError) as caught:
            await site.restore("late", "copy")
        assert caught.value.sqlstate == "0A000"
        assert await site.value("SELECT to_regclass('copy')") is None


async def test_names_may_stand_in_quotes() -> None:
    made = """CREATE SCHEMA "a.b"; CREATE TABLE "a.b"."c.""d" AS SELECT 0; CREATE TABLE "x.y" AS SELECT 1;
        CREATE TABLE "a.b"."Big" AS SELECT 2"""
    spellings = (('"a.b"."c.""d"', 0), ('"x.y"', 1), ('public."x.y"', 1), ('"a.b".Big', 2), ("a.b.Big", 2))
    async with backed_up(made, 'SET search_path = public, "a.b"') as site:
        for number, (table, value) in enumerate(spellings):
            await site.restore(table, f'"copy.{number}"', '"shardforge"')
            assert await site.value(f'TABLE "copy.{number}"') == value
        for table in ("x.y", '"x.y', '""'):
            with pytest.raises(DatabaseError, match="no table"):
                await site.restore(table, "copy")


@pytest.mark.parametrize(
    ("column", "change", "kept"),
    [
        ("7::small", "ALTER DOMAIN small ADD CHECK (VALUE < 5)", "7"),
        ("ARRAY[ROW(7)::pair]", "ALTER DOMAIN small ADD CHECK (VALUE < 5)", "{(7)}"),
        ("ROW(7)::pair", "ALTER TYPE pair ALTER ATTRIBUTE a TYPE date", "(7)"),
    ],
)
async def test_rows_are_not_restored_for_a_type_that_has_changed_meanwhile(column: str, change: str, kept: str) -> None:
    declared = column.split("::")[1].replace("]", "[]")
    made = f"CREATE DOMAIN small AS int; CREATE TYPE pair AS (a small); CREATE TABLE t (v {declared})"
    async with backed_up(f"{made}; INSERT INTO t VALUES ({column})", "DROP TABLE t") as site:
        await run_script(site.session, f"BEGIN; {change}")
        restoring = asyncio.ensure_future(site.restore("t"))
        locks = site.session.instance.catalog.locks
        await until(lambda: restoring.done() or not all(granted for *_, granted in locks.held()))
        await run(site.session, "COMMIT")
        with pytest.raises(DatabaseError, match="changed or dropped meanwhile"):
            await restoring
        assert any("has changed" in notice for notice in await site.restore("t"))
        assert await site.value("SELECT v::text FROM t") == kept
