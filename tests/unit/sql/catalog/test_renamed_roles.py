"""A session stays with its role, whatever becomes of the role's name. The changes are made at another node."""

from __future__ import annotations

from typing import Any

import asyncpg
import pytest

from tests.pairs import Pair

SCENE = """
CREATE EXTENSION pg_stat_statements;
CREATE ROLE kim LOGIN CONNECTION LIMIT 1; CREATE ROLE team; GRANT team TO kim;
CREATE TABLE note (id int PRIMARY KEY, owner name); GRANT SELECT ON note TO PUBLIC;
INSERT INTO note VALUES (1, 'kim'), (2, 'lee'), (3, 'team'), (4, 'crew');
ALTER TABLE note ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON note USING (owner = current_user);
CREATE SCHEMA kim; CREATE SCHEMA lee; GRANT USAGE ON SCHEMA kim, lee TO PUBLIC
"""
WHO = "SELECT current_user, session_user, current_schema, (SELECT id FROM note)"
NEW_KIM = "ALTER ROLE kim RENAME TO lee; CREATE ROLE kim LOGIN"


async def _scene(both: Pair) -> tuple[Any, Any]:
    admin = await both.connect_to_leader()
    await admin.execute(SCENE)
    return admin, await both.connect(user="kim")


async def _who(client: Any) -> tuple[Any, ...]:
    return tuple(await client.fetchrow(WHO))


async def test_prepared_statements_follow_a_new_name(both: Pair) -> None:
    admin, kim = await _scene(both)
    by_key = await kim.prepare("SELECT owner FROM note WHERE id = $1")
    for _ in range(5):
        assert (await _who(kim), await by_key.fetchval(1)) == (("kim", "kim", "kim", 1), "kim")
    await admin.execute(NEW_KIM)
    assert (await by_key.fetchval(1), await by_key.fetchval(2)) == (None, "lee")
    assert await _who(kim) == ("lee", "lee", "lee", 2)
    assert await _who(await both.connect(user="kim")) == ("kim", "kim", "kim", 1)
    with pytest.raises(asyncpg.InsufficientPrivilegeError):
        await kim.execute("SET ROLE kim")
    with pytest.raises(asyncpg.InsufficientPrivilegeError):
        await kim.execute("SET SESSION AUTHORIZATION kim")
    for back in ("SET SESSION AUTHORIZATION lee", "RESET SESSION AUTHORIZATION", "RESET ALL", "DISCARD ALL"):
        await kim.execute(back)
        assert await kim.execute("SELECT FROM note WHERE id = 2 AND current_user = 'lee'") == "SELECT 1"


async def test_a_rollback_returns_to_the_same_role_under_its_new_name(both: Pair) -> None:
    admin, kim = await _scene(both)
    await kim.execute("SET ROLE team")
    await kim.execute("BEGIN; RESET ROLE")
    await admin.execute("ALTER ROLE team RENAME TO crew; CREATE ROLE team; GRANT team TO kim")
    await kim.execute("SET ROLE team")
    assert await _who(kim) == ("team", "kim", "public", 3)
    await kim.execute("ROLLBACK")
    assert await _who(kim) == ("crew", "kim", "public", 4)


async def test_a_new_name_that_is_rolled_back_is_given_up(both: Pair) -> None:
    admin, _ = await _scene(both)
    await admin.execute("BEGIN; ALTER ROLE kim RENAME TO lee; SET ROLE lee")
    assert await admin.fetchval("SELECT current_user") == "lee"
    await admin.execute("ROLLBACK; SET ROLE kim")
    assert await _who(admin) == ("kim", "shardforge", "kim", 1)


async def test_the_heir_of_a_name_neither_sees_nor_ends_the_session(both: Pair) -> None:
    admin, kim = await _scene(both)
    await kim.execute("SELECT 'private' AS plans")
    await admin.execute(NEW_KIM)
    heir, pid = await both.connect(user="kim", port=both.node.address[1]), kim.get_server_pid()
    seen = await heir.fetchrow("SELECT usename, query FROM pg_stat_activity WHERE pid = $1", pid)
    assert tuple(seen) == ("lee", "<insufficient privilege>")
    counted = "SELECT userid::regrole::text FROM pg_stat_statements WHERE query LIKE '%AS plans'"
    assert (await heir.fetchval(counted), await admin.fetchval(counted)) == (None, "lee")
    with pytest.raises(asyncpg.InsufficientPrivilegeError):
        await heir.execute("SELECT pg_terminate_backend($1)", pid)
    with pytest.raises(asyncpg.TooManyConnectionsError):
        await both.connect(user="lee", port=both.node.address[1])


async def test_the_session_of_a_dropped_role_is_not_that_of_a_new_one(both: Pair) -> None:
    admin, kim = await _scene(both)
    assert await _who(kim) == ("kim", "kim", "kim", 1)
    await admin.execute("DROP ROLE kim; CREATE ROLE kim LOGIN")
    assert await _who(await both.connect(user="kim")) == ("kim", "kim", "kim", 1)
    for sql in (WHO, "SELECT session_user", "SELECT * FROM note WHERE id = 1"):
        with pytest.raises(asyncpg.UndefinedObjectError, match="invalid role OID"):
            await kim.fetch(sql)
    assert await kim.fetchval("SELECT current_schema") == "public"
    seen = await admin.fetch("SELECT usename FROM pg_stat_activity WHERE pid = $1", kim.get_server_pid())
    assert [tuple(row) for row in seen] == [(None,)]


async def test_a_rename_is_refused_while_a_column_stores_access_lists(both: Pair) -> None:
    admin, _ = await _scene(both)
    await admin.execute("CREATE TABLE saved AS SELECT relacl FROM pg_class WHERE relname = 'note'")
    with pytest.raises(asyncpg.FeatureNotSupportedError, match='"saved"'):
        await admin.execute(NEW_KIM)
    await admin.execute("ALTER TABLE saved ALTER relacl TYPE text[]")
    await admin.execute(NEW_KIM)
