"""A restored object has no more rights than its original, whichever roles the cluster has."""

from __future__ import annotations

from unittest.mock import patch

import pytest
from msgspec import msgpack

from shardforge.backup.plan import Selection
from shardforge.errors import DatabaseError
from tests.inprocess import failure, run, run_script, session_of
from tests.unit.backup.test_parts import backed_up, elsewhere

NOTES = """
CREATE ROLE reporter LOGIN CREATEDB PASSWORD 'x' IN ROLE pg_monitor; CREATE ROLE reader; CREATE ROLE unrelated;
CREATE TABLE note (body text); INSERT INTO note VALUES ('open'), ('hidden');
ALTER TABLE note ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON note TO reporter USING (body = 'open');
GRANT SELECT ON note TO reporter; CREATE VIEW report AS TABLE note; GRANT SELECT ON report TO reader;
CREATE FUNCTION notes() RETURNS SETOF note SECURITY DEFINER LANGUAGE sql AS 'TABLE public.note';
ALTER VIEW report OWNER TO reporter; ALTER FUNCTION notes OWNER TO reporter"""
ROLES = """SELECT rolname,
    rolcanlogin OR rolcreatedb OR rolpassword IS NOT NULL OR pg_has_role(oid, 'pg_monitor', 'member')
    FROM pg_authid WHERE oid >= 16384 ORDER BY 1"""


async def test_a_missing_owner_is_created_without_rights() -> None:
    async with backed_up(NOTES) as site, elsewhere(site, "CREATE ROLE reader") as other:
        [notice] = await other.restore(name="copy")
        assert notice.startswith('role "reporter" is missing: it is created as NOLOGIN')
        assert await run(other.session, ROLES) == [("reader", False), ("reporter", False)]
        session = session_of(other.node, database="copy")
        await run(session, "SET ROLE reader")
        assert await run(session, "TABLE report UNION ALL SELECT * FROM notes()") == [("open",), ("open",)]
        assert (await failure(other.session, "DROP ROLE reporter")).sqlstate == "2BP01"
        assert await other.restore(name="second") == []


async def test_the_rights_and_settings_of_missing_roles_go_to_no_other_role() -> None:
    made = """
        CREATE ROLE boss; CREATE ROLE clerk; CREATE ROLE scanner; CREATE TABLE t (n int); ALTER TABLE t OWNER TO boss;
        GRANT SELECT ON t TO clerk; SELECT lo_create(7); ALTER LARGE OBJECT 7 OWNER TO scanner;
        ALTER ROLE clerk IN DATABASE shardforge SET default_transaction_read_only = on;
        ALTER DEFAULT PRIVILEGES FOR ROLE boss GRANT ALL ON TABLES TO PUBLIC"""
    asked = """SELECT relacl::text, setrole::regrole::text, defaclrole::regrole::text, lomowner::regrole::text
        FROM pg_class, pg_db_role_setting, pg_default_acl, pg_largeobject_metadata WHERE relname = 't'"""
    async with backed_up(made) as site, elsewhere(site, "CREATE ROLE one; CREATE ROLE two") as other:
        await other.restore(name="copy")
        assert await run(session_of(other.node, database="copy"), asked) == [
            ("{boss=arwdDxt/boss,clerk=r/boss}", "clerk", "boss", "scanner")
        ]


@pytest.mark.parametrize("living", ["", "CREATE ROLE interns", "CREATE ROLE summer"])
async def test_a_restrictive_policy_still_binds_the_members_of_a_missing_role(living: str) -> None:
    made = """CREATE ROLE interns; CREATE ROLE summer IN ROLE interns; CREATE ROLE ann IN ROLE summer; CREATE ROLE bob;
        CREATE TABLE t AS SELECT generate_series(1, 3) n; GRANT SELECT ON t TO PUBLIC;
        ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY everybody ON t USING (true);
        CREATE POLICY few ON t AS RESTRICTIVE TO interns USING (n = 1)"""
    async with backed_up(made) as site, elsewhere(site, f"CREATE ROLE ann; CREATE ROLE bob; {living}") as other:
        await other.restore("t")
        for role, rows in (("ann", 1), ("bob", 3)):
            await run(other.session, f"SET ROLE {role}")
            assert await other.value("SELECT count(*) FROM t") == rows


@pytest.mark.parametrize("attribute", ["SUPERUSER", "BYPASSRLS"])
async def test_a_view_does_not_go_to_a_more_powerful_namesake(attribute: str) -> None:
    async with backed_up(NOTES) as site, elsewhere(site, f"CREATE ROLE reporter {attribute}") as other:
        with pytest.raises(DatabaseError, match=f'its owner "reporter" has {attribute} here'):
            await other.restore(name="copy")
        await other.restore("note")
        await run(other.session, f"ALTER ROLE reporter NO{attribute}")
        await other.restore(name="copy")


@pytest.mark.parametrize("owned", ["EVENT TRIGGER watching", "FUNCTION watch"])
async def test_an_event_trigger_does_not_go_to_an_ordinary_namesake(owned: str) -> None:
    made = f"""CREATE ROLE admin SUPERUSER;
        CREATE FUNCTION watch() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END';
        CREATE EVENT TRIGGER watching ON sql_drop EXECUTE FUNCTION watch(); ALTER {owned} OWNER TO admin"""
    async with backed_up(made) as site, elsewhere(site) as other:
        await other.restore(name="first")
        await other.restore(name="second")  # the role that the first restore has created cannot log in
        await run(other.session, "ALTER ROLE admin LOGIN")
        with pytest.raises(DatabaseError, match='its owner "admin" has SUPERUSER in the backup, but not here'):
            await other.restore(name="third")
        await run(other.session, "ALTER ROLE admin SUPERUSER")
        await other.restore(name="third")


async def test_a_role_that_is_created_during_a_restore_makes_it_plan_again() -> None:
    async with backed_up(NOTES) as site, elsewhere(site) as other:
        with patch.object(other.cluster, "finish_restore", side_effect=EOFError), pytest.raises(EOFError):
            await other.restore(name="copy")
        await run(other.session, "CREATE ROLE reporter")
        with pytest.raises(DatabaseError, match="already exists"):
            await other.restore(name="copy")
        assert len(await other.restore(name="copy")) == 1


@pytest.mark.parametrize("name", ["", "copy"])
async def test_an_object_whose_owner_was_dropped_gets_an_owner_without_rights(name: str) -> None:
    async with backed_up(NOTES) as site, elsewhere(site) as other:
        begin = other.cluster.begin_restore

        async def without_the_role(name: str, catalog: bytes, wanted: Selection):
            rows = [row for row in msgpack.decode(catalog) if b"reporter" not in row[1]]
            return await begin(name, msgpack.encode(rows), wanted)

        other.cluster.begin_restore = without_the_role
        await other.restore(name=name, database=name and "shardforge")
        session = session_of(other.node, database=name or "shardforge")
        [(owner,)] = await run(session, "SELECT viewowner FROM pg_views WHERE viewname = 'report'")
        assert owner.startswith("dropped_role_")
        await run_script(session, "SET ROLE reader")
        assert await run(session, "TABLE report") == [("open",)]


async def test_a_role_that_an_earlier_restore_has_created_frees_nobody_from_a_restrictive_policy() -> None:
    made = """CREATE ROLE interns; CREATE ROLE ann LOGIN IN ROLE interns;
        CREATE TABLE earlier (n int); GRANT SELECT ON earlier TO interns;
        CREATE TABLE t AS SELECT generate_series(1, 3) n; GRANT SELECT ON t TO PUBLIC;
        ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY everybody ON t USING (true);
        CREATE POLICY few ON t AS RESTRICTIVE TO interns USING (n = 1)"""
    async with backed_up(made) as site, elsewhere(site, "CREATE ROLE ann LOGIN") as other:
        await other.restore("earlier")
        await other.restore("t")
        await run(other.session, "GRANT interns TO ann")
        await other.restore("t", name="later")
        named = "SELECT roles::text FROM pg_policies WHERE (tablename, policyname) = ('later', 'few')"
        assert await other.value(named) == "{interns}"
        await run_script(other.session, "REVOKE interns FROM ann; SET ROLE ann")
        assert await other.value("SELECT count(*) FROM t") == 1
