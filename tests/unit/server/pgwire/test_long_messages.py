"""A long message is read only within the budget. One that does not fit is discarded, and its session stays usable."""

from __future__ import annotations

import asyncio
import struct

import pytest

from shardforge.node import Node
from shardforge.server import reservation
from shardforge.server.pgwire import frontend
from shardforge.server.pgwire.connection import QUEUE_BYTES_MAX
from tests.asynchronous import given_by
from tests.peers import until
from tests.wire import FLUSH, SYNC, Wire, bind, execute, message, parse, query, with_node

MB = 1 << 20
REFUSED = "ERROR 53200 out of memory"
LENGTH = parse("SELECT length($1::text)")


def leave(node: Node, room: int, user: str = "program"):
    """Give a node 32 MB, of which `user` takes all but `room`."""
    budget = node.sessions.budget
    budget.limit = 32 * MB
    budget.users.update(dict.fromkeys(budget.users.keys() - {"messages"}, lambda: 0))
    budget.users[user] = lambda: budget.limit - room
    return budget


async def is_usable(client: Wire) -> bool:
    return await client.ask(query("SELECT 1")) == ["T", "D 1", "C SELECT 1", "Z I"]


@pytest.mark.parametrize("kind", [b"Q", b"P", b"B", b"F"])
@given_by(with_node)
async def test_a_message_without_room_is_refused_by_its_length(node: Node, *, kind: bytes) -> None:
    budget, whole = leave(node, 8 * MB), message(kind, bytes(3 * MB))
    async with await Wire.connect(node) as client:
        client.send(whole[:5])
        assert await client.take(1) == [REFUSED]
        client.send(whole[5:-1])
        await client.writer.drain()
        assert [one.reader.pending_bytes for one in node.server.connections] == [0]
        assert await client.ask(whole[-1:], *([] if kind in b"QF" else [execute(), SYNC])) == ["Z I"]
        assert await is_usable(client)
        assert (budget.messages, node.metrics()["messages_refused_total"]) == (0, 1)


@given_by(with_node)
async def test_a_refusal_keeps_its_place_in_a_pipeline_and_fails_its_transaction(node: Node) -> None:
    leave(node, 8 * MB)
    async with await Wire.connect(node) as client:
        runs = [bind(values=[b"x" * size]) + execute() for size in (200_000, MB + 1, 3 * MB, 5)]
        answers = await client.ask(query("BEGIN")) + await client.ask(LENGTH, *runs, SYNC)
        assert answers[3:] == ["2", "D 200000", "C SELECT 1", "2", f"D {MB + 1}", "C SELECT 1", REFUSED, "Z E"]
        await client.ask(query("ROLLBACK"))
        assert await is_usable(client)


@given_by(with_node)
async def test_only_a_refused_parse_ends_the_unnamed_statement(node: Node) -> None:
    leave(node, 8 * MB)
    run = bind(values=[b"abc"]), execute(), SYNC
    async with await Wire.connect(node) as client:
        assert await client.ask(LENGTH, bind(values=[b"x" * (3 * MB)]), SYNC) == ["1", REFUSED, "Z I"]
        assert "D 3" in await client.ask(*run)
        assert await client.ask(parse("SELECT upper($1::text)" + " " * (3 * MB)), SYNC) == [REFUSED, "Z I"]
        assert await client.ask(*run) == ["ERROR 26000 unnamed prepared statement does not exist", "Z I"]


@given_by(with_node)
async def test_a_message_beyond_the_maximum_is_refused_whatever_the_memory(node: Node) -> None:
    async with await Wire.connect(node) as client:
        answers = await client.ask(b"Q" + struct.pack("!I", frontend.MESSAGE_BYTES_MAX + 1))
        assert answers == ["ERROR 54000 the message is longer than the maximum of 1073741824 bytes", "Z I"]


@given_by(with_node)
async def test_messages_of_many_connections_wait_for_each_other(node: Node) -> None:
    budget, messages = leave(node, 8 * MB), LENGTH + bind(values=[b"x" * (5 * MB // 4)]) + execute() + SYNC
    clients = [await Wire.connect(node) for _ in range(4)]
    for client in clients:
        client.send(messages[:1000])
    await until(lambda: all(one.reader.long_bytes for one in node.server.connections))
    assert 5 * MB < budget.messages < 5.1 * MB, "one message, with its copies"
    for answers in await asyncio.gather(*[client.ask(messages[1000:]) for client in clients]):
        assert f"D {5 * MB // 4}" in answers
    assert (budget.messages, budget.arriving) == (0, 0)
    clients[0].send(messages[:1000])
    await until(lambda: budget.arriving)
    for client in clients:
        client.writer.close()
    await until(lambda: not budget.messages and not budget.arriving)


@given_by(with_node)
async def test_a_message_waits_for_others_only_for_a_while(node: Node, *, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reservation, "WAIT_SECONDS", 0.1)
    leave(node, 0, "transactions")
    async with await Wire.connect(node) as client:
        assert await client.ask(query("SELECT 1" + " " * (MB // 2))) == [REFUSED, "Z I"]
        assert "D 1" in await client.ask(query("SELECT 1" + " " * 200_000)), "a moderate one always has room"


@given_by(with_node)
async def test_the_data_of_a_copy_needs_no_room_for_its_message(node: Node) -> None:
    leave(node, 8 * MB)
    async with await Wire.connect(node) as client:
        await client.ask(query("CREATE TABLE t (body text)"))
        rows = message(b"d", (b"x" * 49_999 + b"\n") * 60)
        assert await client.ask(query("COPY t FROM STDIN"), rows, message(b"c")) == ["G", "C COPY 60", "Z I"]
        assert "D 49999,49999" in await client.ask(query("SELECT min(length(body)), max(length(body)) FROM t"))


@pytest.mark.parametrize("waiting", [FLUSH * 1_000_000, parse(" " * 50_000) * 200], ids=["empty", "short"])
@given_by(with_node)
async def test_connections_read_ahead_within_the_budget(node: Node, *, waiting: bytes) -> None:
    budget = leave(node, 8 * MB)
    clients = [await Wire.connect(node) for _ in range(3)]
    for client in clients:
        client.send(query("SELECT pg_sleep(600)"), waiting)
    connections = list(node.server.connections)
    await until(lambda: not any(one._reading for one in connections))
    assert sum(len(body) + 64 for one in connections for _, body in one.coming) <= budget.messages < QUEUE_BYTES_MAX
    for connection, client in zip(connections, clients, strict=True):
        connection.abort()
        client.writer.transport.abort()
    await until(lambda: not budget.messages)


@given_by(with_node)
async def test_the_text_of_a_statement_needs_more_room_than_a_value(node: Node) -> None:
    leave(node, 8 * MB)
    async with await Wire.connect(node) as client:
        assert await client.ask(query(" " * (MB + 1))) == [REFUSED, "Z I"]
        assert f"D {MB + 1}" in await client.ask(LENGTH, bind(values=[b" " * (MB + 1)]), execute(), SYNC)


@given_by(with_node)
async def test_one_message_at_a_time_is_admitted_by_measurement(node: Node, *, monkeypatch: pytest.MonkeyPatch) -> None:
    budget, measured = leave(node, 4 * MB, "caches"), 0
    monkeypatch.setattr(reservation, "measured_room", lambda: measured)
    first, second = reservation.Reservation(budget), reservation.Reservation(budget)
    assert not first.try_expect(5 * MB)
    measured = 20 * MB
    assert first.try_expect(5 * MB)
    assert not second.try_expect(5 * MB)
    measured = 5 * MB
    assert second.try_expect(100_000)
    for one in (first, second):
        one.release()
    assert (budget.messages, budget.arriving) == (0, 0)


@given_by(with_node)
async def test_more_messages_than_are_cut_at_a_time_are_all_answered(node: Node) -> None:
    async with await Wire.connect(node) as client:
        assert "D 1" in await client.ask(FLUSH * (3 * frontend.SPLIT_MESSAGES_MAX), query("SELECT 1"))


@given_by(with_node)
async def test_a_stalled_message_gives_its_memory_to_one_that_waits(node: Node, *, monkeypatch) -> None:
    monkeypatch.setattr(reservation, "PROGRESS_SECONDS", 0.02)
    monkeypatch.setattr(reservation, "WAIT_SECONDS", 3)
    budget, messages = leave(node, 8 * MB), bind(values=[b"x" * (5 * MB // 4)]) + execute() + SYNC
    async with await Wire.connect(node) as slow, await Wire.connect(node) as other:
        for client in (slow, other):
            await client.ask(LENGTH, SYNC)
        slow.send(messages[:1000])
        await until(lambda: budget.arriving)
        await asyncio.sleep(0.15)
        assert budget.arriving, "it may take its time while nobody waits"
        assert f"D {5 * MB // 4}" in await other.ask(messages)
        assert await slow.ask(messages[1000:]) == [REFUSED, "Z I"]
        assert await is_usable(slow)
        assert (budget.messages, budget.arriving) == (0, 0)
