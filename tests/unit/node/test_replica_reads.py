"""A query that reads its own node's replicas uses a read index that was asked for after the query had come."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest

from shardforge.ids import Timestamp
from shardforge.node import replica_reads
from shardforge.txn.read_index import NONE, ReadIndex
from tests.pairs import pair
from tests.peers import until
from tests.unit.sql.remote.test_sessions import ready
from tests.wire import SYNC, Wire, bind, execute, parse, query

READ = "SELECT v FROM t WHERE id = 1"


@pytest.mark.interpreted
async def test_a_read_that_has_given_up_waiting_for_a_replica_is_not_told_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(replica_reads, "LAG_SECONDS", 0)
    told: list[ReadIndex] = []
    catching_up = replica_reads._CatchingUp([told.append], ReadIndex(Timestamp(7), {}), 1)
    await until(lambda: bool(told))
    catching_up.applied()
    await asyncio.sleep(0)
    assert told == [NONE]


@pytest.mark.parametrize("messages", [[query(READ)], [parse(READ), bind(), execute(), SYNC]])
async def test_a_query_that_comes_while_another_waits_for_its_index_gets_a_newer_one(messages: list[bytes]) -> None:
    async with pair(replicas=True) as both, await Wire.connect(both) as client:
        await ready(both)
        writer, replicas = await both.connect_to_leader(), both.server.sessions.replicas
        await client.ask(*messages)
        newest = replicas.newest
        held: asyncio.Future[Callable[[], None]] = asyncio.get_running_loop().create_future()

        def slowly(told: Callable[[ReadIndex], None]) -> None:
            replicas.newest = newest
            newest(lambda index: held.set_result(lambda: told(index)))

        replicas.newest = slowly
        client.send(*messages)
        arrive = await held
        await writer.execute("UPDATE t SET v = 11 WHERE id = 1")
        received = both.server.sessions.telemetry.bytes_received_total
        client.send(*messages)
        await until(lambda: both.server.sessions.telemetry.bytes_received_total > received)
        arrive()
        assert "D 10" in await client.until(b"Z")
        assert "D 11" in await client.until(b"Z")
