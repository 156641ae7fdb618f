"""statement_timeout for the messages of one statement, and for the statements of one message, in virtual time."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.errors import DatabaseError
from shardforge.server.pgwire.extended import Extended
from tests.asynchronous import given_by
from tests.sim.scenes import Cluster, now, run_scene

CANCELED = "57014"


@pytest.mark.interpreted
@given_by(run_scene, nodes=1, shards=1)
async def test_bind_and_execute_share_one_timeout(cluster: Cluster, *, monkeypatch: pytest.MonkeyPatch) -> None:
    try_bind = Extended.try_bind

    async def slowly(self: Extended, body: bytes) -> None:
        await asyncio.sleep(0.3)
        try_bind(self, body)

    client = await cluster.session(1)
    await client.run("SET statement_timeout = 500")
    await client.rows("SELECT pg_sleep($1::float)", 0.3)
    monkeypatch.setattr(Extended, "try_bind", lambda *_: False)
    monkeypatch.setattr(Extended, "bind", slowly)
    await client.rows("SELECT pg_sleep($1::float)", 0.1)
    began = now()
    with pytest.raises(DatabaseError) as caught:
        await client.rows("SELECT pg_sleep($1::float)", 0.3)
    assert caught.value.sqlstate == CANCELED
    assert now() - began == pytest.approx(0.5, abs=0.05)


@given_by(run_scene, nodes=1, shards=1)
async def test_each_statement_of_a_simple_query_has_its_own_timeout(cluster: Cluster) -> None:
    client = await cluster.session(1)
    await client.run("SET statement_timeout = 1000")
    await client.driver.execute_script("SELECT pg_sleep(0.6); " * 3)
    await client.driver.execute_script("SET statement_timeout = 0; SELECT pg_sleep(1.05)")
    with pytest.raises(DatabaseError) as caught:
        await client.driver.execute_script("SET statement_timeout = 50; SELECT pg_sleep(0.1)")
    assert caught.value.sqlstate == CANCELED
