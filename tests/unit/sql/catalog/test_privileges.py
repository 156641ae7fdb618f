"""Privileges between sessions, and on ways other than statements. What roles may do: `test_routines` (privileges)."""

from __future__ import annotations

from pathlib import Path

import pytest

from shardforge.node import Node
from shardforge.sql.session.session import Session
from tests.asynchronous import given_by
from tests.golden.releases import FORMAT_1, unpacked
from tests.inprocess import failure, run, run_each, running_node, session_of
from tests.wire import Wire, query, shown, with_node


async def prepared(node: Node) -> tuple[Session, Session]:
    """The superuser's session, and that of `bob`, who may read `t`."""
    root = session_of(node)
    for sql in ("create role bob login", "create table t (a int primary key)", "grant select on t to bob"):
        await run(root, sql)
    return root, Session(node.instance, user="bob", database="shardforge")  # type: ignore[arg-type]


async def test_a_revoked_right_ends_at_once(node: Node) -> None:
    """The plan for the second statement is in the cache."""
    root, bob = await prepared(node)
    for sql in ("select * from t where a = 1", "select count(*) from t"):
        await run(root, "grant select on t to bob")
        assert len(await run(bob, sql)) == len(await run(bob, sql))
        await run(root, "revoke select on t from bob")
        assert (await failure(bob, sql)).sqlstate == "42501"


async def test_a_session_stays_its_role_s(node: Node) -> None:
    """Not that of another role which gets the name."""
    root, bob = await prepared(node)
    await run(root, "alter role bob rename to rob")
    assert await run(bob, "select * from t") == []
    await run(root, "revoke select on t from rob")
    await run(root, "drop role rob")
    await run(root, "create role bob superuser")
    assert (await failure(bob, "select * from t")).sqlstate == "42501"
    assert (await failure(bob, "set role shardforge")).sqlstate == "42501"


@pytest.mark.parametrize(
    "sql",
    [
        "copy t to stdout",
        "copy t from stdin",
        "copy t to stdout (changefeed)",
        "explain select * from t",
        "declare c cursor with hold for select * from t",
        "create table u as select * from t",
        "set log_level = 'debug'",
        "prepare p as select * from t; execute p",
    ],
)
async def test_no_way_leads_around(node: Node, sql: str) -> None:
    root, bob = await prepared(node)
    await run(root, "grant create on schema public to bob")
    await run(root, "revoke select on t from bob")
    *first, last = sql.split("; ")
    await run_each(bob, *first)
    assert (await failure(bob, last)).sqlstate == "42501"


async def test_others_sessions_are_hidden_and_safe(node: Node) -> None:
    root, bob = await prepared(node)
    watched = f"select query from pg_stat_activity where pid = {root.process_id}"
    assert await run(bob, watched) == [("<insufficient privilege>",)]
    assert (await failure(bob, f"select pg_terminate_backend({root.process_id})")).sqlstate == "42501"
    await run(root, "grant pg_monitor to bob")
    assert await run(bob, watched) == [("grant pg_monitor to bob",)]


@given_by(with_node)
async def test_a_connection_begins_with_its_role_s_rights(node: Node) -> None:
    root = session_of(node)
    for sql in ("create role web", "create role bob login", "revoke connect on database shardforge from public"):
        await run(root, sql)
    async with await Wire.connect(node, user="bob") as refused:
        assert shown(*refused.greeting[-1]) == 'FATAL 42501 permission denied for database "shardforge"'
    await run(root, "grant connect on database shardforge to bob")
    async with await Wire.connect(node, user="bob", role="web") as refused:
        assert shown(*refused.greeting[-1]) == 'FATAL 42501 permission denied to set role "web"'
    await run(root, "grant web to bob")
    await run(root, "alter role bob set role = 'web'")
    async with await Wire.connect(node, user="bob") as client:
        assert (await client.ask(query("select current_user, session_user")))[1] == "D web,bob"
    for name, sqlstate in (("session_authorization", "55P02"), ("is_superuser", "55P02")):
        async with await Wire.connect(node, user="bob", **{name: "shardforge"}) as refused:
            assert shown(*refused.greeting[-1]).startswith(f"FATAL {sqlstate}")


async def test_roles_of_an_earlier_release_keep_their_rights(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """That is told once, and lasts until somebody limits them."""
    config = unpacked(FORMAT_1, tmp_path)
    for start in range(2):
        async with running_node(config) as node:
            reader = Session(node.instance, user="reader", database="shardforge")  # type: ignore[arg-type]
            if start == 0:
                await run(reader, "create table t (a int)")
                await run(session_of(node), "alter role reader nosuperuser")
            assert (await failure(reader, "create table u (a int)")).sqlstate == "42501"
        assert ("privileges are now checked" in capsys.readouterr().err) is (start == 0)


async def test_rights_on_what_is_built_in_are_refused_by_name(session: Session) -> None:
    for target in ("pg_authid", "FUNCTION pg_sleep(float8)", "FUNCTION pg_catalog.pg_sleep"):
        error = await failure(session, f"REVOKE ALL ON {target} FROM PUBLIC")
        assert (error.sqlstate, error.message.split(" on ")[0]) == ("0A000", "GRANT or REVOKE")
    assert (await failure(session, "REVOKE ALL ON FUNCTION pg_catalog.lower FROM PUBLIC")).sqlstate == "42725"
    for absent in ("pg_sleep(text)", "public.lower(text)"):
        assert (await failure(session, f"GRANT ALL ON FUNCTION {absent} TO PUBLIC")).sqlstate == "42883"


async def test_renaming_a_key_claims_no_name_in_pg_catalog(session: Session) -> None:
    await run_each(session, "CREATE ROLE squatter", "CREATE TABLE moved (k int CONSTRAINT one PRIMARY KEY)")
    await run_each(session, "ALTER TABLE moved OWNER TO squatter", "ALTER TABLE moved SET SCHEMA pg_catalog")
    await run(session, "SET ROLE squatter")
    assert (await failure(session, "ALTER TABLE moved RENAME CONSTRAINT one TO orders")).sqlstate == "42501"
