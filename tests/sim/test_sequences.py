"""Sequences and hidden row numbers with clients on every node, in virtual time."""

from __future__ import annotations

import asyncio
from unittest.mock import patch

import pytest

from shardforge.rpc.calls import unpack
from shardforge.shard.calls.sequences import AskSequences
from shardforge.sql.catalog.sharing.reserves import SETVALS_KEPT, Reserve
from shardforge.sql.catalog.sharing.sequence_server import Request, SequenceServer
from tests.asynchronous import given_by
from tests.sim.remote.mutants import noticing
from tests.sim.scenes import run_scene
from tests.sim.test_ddl import as_scene, clients_with_table, waiting

NEXT = "SELECT nextval('s')"


async def clients_with_sequence(cluster, options=""):
    clients = [await cluster.session(node) for node in (1, 2, 3)]
    await clients[2].run(f"CREATE SEQUENCE s {options}")
    return clients


def requests_of(cluster):
    sent = []
    cluster.hold(AskSequences, when=sent.append)
    return sent


def requests_in(parcel):
    return unpack(parcel.call.requests, list[Request])


def carries(action):
    return lambda parcel: any(request.action is action for request in requests_in(parcel))


def reserve_at(node, name):
    catalog = node.instance.catalog
    return catalog.sequences._server.reserve_of(catalog.current("shardforge").relation("public", name))


@as_scene
async def test_values_grow_over_all_nodes_and_controllers(cluster):
    clients = await clients_with_sequence(cluster)
    values = [await client.value(NEXT) for client in clients * 12]
    assert values == list(range(1, 37))
    for controller in (2, 1):
        await cluster.lead(0, controller)
        values += [await client.value(NEXT) for client in clients]
    cluster.cut(1)
    values += [await client.value(NEXT) for client in clients[1:]]
    deposed = asyncio.create_task(clients[0].value(NEXT))
    await asyncio.sleep(0.05)
    cluster.heal()
    values.append(await deposed)
    assert values == sorted(set(values))


@as_scene
async def test_many_rows_take_few_messages_and_leave_no_gap(cluster):
    one, two, three = await clients_with_sequence(cluster)
    await one.run("CREATE TABLE t (id int DEFAULT nextval('s'), n int)")
    sent = requests_of(cluster)
    await two.run("INSERT INTO t (n) SELECT generate_series(1, 100)")
    assert len(sent) == 1
    assert await three.value("SELECT max(nextval('s')) FROM generate_series(1, 900)") == 1000
    assert len(sent) < 20
    assert await two.value("SELECT last_value FROM s") == 1000
    await two.run("BEGIN", "SELECT nextval('s') FROM generate_series(1, 5)", "SELECT setval('s', 2000)")
    assert [await one.value(NEXT), await two.value(NEXT)] == [2001, 2002]


@as_scene
async def test_sessions_share_a_request_up_to_the_last_value(cluster):
    await clients_with_sequence(cluster, "MAXVALUE 8")
    clients, sent = [await cluster.session(2) for _ in range(10)], requests_of(cluster)
    first = cluster.hold(AskSequences)
    allocated = [client.start(NEXT) for client in clients]
    await asyncio.sleep(0.1)
    first.release()
    assert sorted(await asyncio.gather(*allocated)) == ["2200H"] * 2 + ["ok"] * 8
    assert len(sent) <= 3


async def drawing_from(cluster, names):
    """Create sequences, and return a function that lets node 2 draw a value from each at once."""
    await (await cluster.session(1)).run(*[f"CREATE SEQUENCE {name}" for name in names])
    store = cluster[2].instance.catalog.sequences
    sequences = [cluster[2].instance.catalog.current("shardforge").relation("public", name) for name in names]
    return lambda: [cluster[2].begin(store.allocate(sequence, 1)) for sequence in sequences]


@as_scene
async def test_one_call_in_a_frame_serves_all_sequences_without_a_task(cluster):
    draw = await drawing_from(cluster, "abc")
    assert await asyncio.gather(*draw()) == [(1, 1)] * 3
    sent = requests_of(cluster)
    with patch.object(SequenceServer, "_serve", side_effect=AssertionError("the call needs a task")):
        assert await asyncio.gather(*draw()) == [(2, 1)] * 3
    assert [(parcel.framed, len(requests_in(parcel))) for parcel in sent] == [(True, 3)]


@as_scene
async def test_a_sequence_that_waits_for_the_disk_delays_no_other(cluster):
    draw = await drawing_from(cluster, "ab")
    async with reserve_at(cluster[1], "a").busy:
        slow, quick = draw()
        assert await quick == (1, 1)
        await waiting(slow, 5)
    assert await slow == (1, 1)


async def a_deposed_controller_does_not_set_the_position(cluster):
    _, two, three = await clients_with_sequence(cluster)
    async with reserve_at(cluster[1], "s").busy:
        setting = await waiting(two.start("SELECT setval('s', 100)"))
        await cluster.lead(0, 3)
        assert await setting == "ok"
        await three.run(*["SELECT setval('s', 100)"] * SETVALS_KEPT)  # the position forgets the first call
        assert await three.value(NEXT) == 101
    await asyncio.sleep(0.1)
    assert await three.value("SELECT min(nextval('s')) FROM generate_series(1, 100)") == 102


async def a_setval_that_is_retried_at_the_next_controller_counts_once(cluster):
    one, two, _ = await clients_with_sequence(cluster)
    answer = cluster.hold(AskSequences, answers=True)
    setting = two.start("SELECT setval('s', 100)")
    await answer.caught()
    assert await one.value(NEXT) == 101
    await cluster.lead(0, 3)
    assert await setting == "ok"
    assert await one.value(NEXT) > 101


async def a_dead_process_gets_no_value(cluster):
    one, _, three = await clients_with_sequence(cluster)
    assert await one.value(NEXT) == 1
    late = cluster.hold(AskSequences)
    drawing = three.start(NEXT)
    await late.caught()
    cluster.pause(3)
    await one.run("ALTER SEQUENCE s MAXVALUE 1000")
    former = cluster[1].instance.catalog.sequences._server.reserves.copy()
    late.release()
    await asyncio.sleep(0.1)
    assert [reserve.next for reserve in former.values()] == [2]
    cluster.resume(3)
    assert await drawing != "ok"


async def a_repeated_request_counts_once(cluster):
    one, two, _ = await clients_with_sequence(cluster)
    for value in (1, 2):  # the first needs a reservation
        cluster.hold(AskSequences, answers=True)
        assert await two.value(NEXT) == value
    late = cluster.hold(AskSequences)
    await two.run("SELECT setval('s', 10)")
    assert await one.value(NEXT) == 11
    late.release()
    await asyncio.sleep(0.1)
    assert await one.value(NEXT) == 12


MUTANTS = {
    a_deposed_controller_does_not_set_the_position: (Reserve.set, "check_current()", "pass"),
    a_setval_that_is_retried_at_the_next_controller_counts_once: (Reserve.set, "return stored", "pass"),
    a_dead_process_gets_no_value: (SequenceServer._on_call, "raise declared_dead()", "pass"),
    a_repeated_request_counts_once: (SequenceServer._try_serve, "number >= request.number", "False"),
}


@pytest.mark.parametrize("scene", MUTANTS)
def test_scene(scene):
    run_scene(scene, shards=1)


test_mutant_is_noticed = noticing(MUTANTS)


@given_by(run_scene, shards=4)
async def test_a_row_without_a_key_goes_where_its_transaction_writes(cluster):
    one, _, _ = await clients_with_table(cluster)
    await one.run("CREATE TABLE history (n int)")

    async def shards_written(node, key, rows):
        client = await cluster.session(node)
        await client.run("BEGIN", f"INSERT INTO t VALUES ({key})", *[f"INSERT INTO history {rows}"] * 3)
        session = cluster[node].instance.sessions[await client.value("SELECT pg_backend_pid()")]
        found = {cluster[node].store.router.shard_of(key).id for key in session.open_transaction.writes.values}
        await client.run("COMMIT")
        return found

    for shard in (1, 2, 3):
        keys = cluster.ids_in(shard)
        assert await shards_written(shard, keys.pop(), "VALUES (1)") == {shard}
        assert await shards_written(shard, keys.pop(), "VALUES (1), (2)") == {shard}
    assert await shards_written(2, keys.pop(), "SELECT generate_series(1, 100)") == {1, 2, 3, 4}
    assert await one.value("SELECT count(*) FROM history") == 327
