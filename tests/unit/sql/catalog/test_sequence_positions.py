"""Every node tells the position that a sequence has, and none tells that of another session's temporary one."""

from __future__ import annotations

import pytest

from shardforge.sql.catalog.codec import Position
from shardforge.sql.catalog.sharing.reserves import CACHE_AHEAD
from tests.pairs import Pair

LAST = "SELECT pg_sequence_last_value('s'), (SELECT last_value FROM pg_sequences WHERE sequencename = 's')"


async def test_the_last_value_is_the_same_at_every_node(both: Pair) -> None:
    clients = [await both.connect(), await both.connect_to_leader()]
    await clients[0].execute("CREATE SEQUENCE s")
    for giving in clients:
        value = await giving.fetchval("SELECT max(nextval('s')) FROM generate_series(1, 50)")
        assert [tuple(await client.fetchrow(LAST)) for client in clients] == [(value, value)] * 2
    await clients[0].execute("SELECT setval('s', 7, false)")
    assert [tuple(await client.fetchrow(LAST)) for client in clients] == [(None, None)] * 2


async def test_the_temporary_sequence_of_another_session_shows_no_value(both: Pair) -> None:
    owner, other = await both.connect(), await both.connect_to_leader()
    await owner.execute("CREATE TEMPORARY SEQUENCE s; SELECT nextval('s')")
    oid = await owner.fetchval("SELECT 's'::regclass::oid")
    asked = f"SELECT pg_sequence_last_value({oid}), (SELECT count(*) FROM pg_sequences)"
    assert [tuple(await client.fetchrow(asked)) for client in (owner, other)] == [(1, 1), (None, 0)]


@pytest.mark.parametrize("before", [Position(5, called=False), Position(5, called=True)])
async def test_values_that_were_given_back_leave_the_position_as_it_was(both: Pair, before: Position) -> None:
    await (await both.connect_to_leader()).execute("CREATE SEQUENCE s")
    catalog = both.node.instance.catalog
    [sequence] = catalog.current("shardforge").sequences()
    await catalog.sequences.set(sequence, before.last, called=before.called)
    reservations = [await catalog.sequences.allocate(sequence, CACHE_AHEAD) for _ in range(2)]
    for first, count in reversed(reservations):
        catalog.sequences.give_back(sequence, first, count)
    assert await catalog.sequences.position(sequence) == before
