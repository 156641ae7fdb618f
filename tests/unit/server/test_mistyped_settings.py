"""A mistyped name under one of the server's own prefixes is an error, however it is set."""

from __future__ import annotations

import asyncpg
import pytest

from shardforge.sql.session.cluster.system_settings import change_settings
from shardforge.sql.session.settings import parameters

STATEMENTS = (
    "ALTER SYSTEM SET {} = 'x'",
    "SET {} = 'x'",
    "SELECT set_config('{}', 'x', true)",
    "ALTER ROLE shardforge SET {} = 'x'",
    "ALTER DATABASE shardforge SET {} = 'x'",
    "CREATE OR REPLACE FUNCTION f() RETURNS int SET {} = 'x' RETURN 1",
)


async def test_every_path_refuses_the_same_names(both):
    client = await both.connect()
    refused = {"backup.destinaton": "42704", "Security.rule": "42704", "pgaudit.lgo": "42704"}
    for name, sqlstate in (refused | {"storage.engine": "55P02", "shardforge.columnr": "42602"}).items():
        for text in STATEMENTS:
            with pytest.raises(asyncpg.PostgresError) as refusal:
                await client.execute(text.format(name))
            assert refusal.value.sqlstate == sqlstate, text
        for given in ({name: "x"}, {"options": f"-c {name}=x"}):
            with pytest.raises(asyncpg.PostgresError) as refusal:
                await asyncpg.connect(host="127.0.0.1", port=both.port, user="shardforge", server_settings=given)
            assert refusal.value.sqlstate == sqlstate
    for text in STATEMENTS:
        await client.execute(text.format("backups.own"))


async def test_applications_keep_their_own_names_outside_alter_system(both):
    client = await both.connect()
    for name in ("storage.operation", "security.tenant", "security.user_id", "cluster.region"):
        with pytest.raises(asyncpg.UndefinedObjectError):
            await client.execute(STATEMENTS[0].format(name))
        for text in STATEMENTS[1:]:
            await client.execute(text.format(name))


async def test_a_name_that_an_earlier_release_has_stored_stops_no_login_and_can_be_reset(both, monkeypatch):
    client = await both.connect()
    await change_settings(both.node.instance, lambda known: known | {"backup.destinaton": "x"})
    with monkeypatch.context() as earlier:
        earlier.setattr(parameters, "_OWN_PREFIXES", frozenset())
        await client.execute("ALTER ROLE shardforge SET security.rule = 'blue'")
    client = await both.connect()
    assert await client.fetchval("SELECT current_setting('security.rule')") == "blue"
    await client.execute("RESET ALL; ALTER ROLE shardforge RESET security.rule")
    await client.execute("ALTER SYSTEM RESET backup.destinaton")
    assert not await client.fetch("SELECT FROM pg_file_settings")
