"""Large objects over the function call message, between sessions, and of many pages."""

from __future__ import annotations

import asyncio
import struct

from shardforge.node import Node
from tests.asynchronous import given_by
from tests.inprocess import failure, run, session_of
from tests.pairs import pair
from tests.wire import TRUSTING, Wire, message, query, with_node

CREATE, OPEN, WRITE, GET = 715, 952, 955, 3458
"""lo_create, lo_open, lowrite and lo_get, as pg_proc has them."""


def call(function: int, *arguments: bytes | None) -> bytes:
    """A call with arguments and result in the binary format."""
    packed = [b"\xff" * 4 if value is None else struct.pack("!I", len(value)) + value for value in arguments]
    head = struct.pack("!IHHH", function, 1, 1, len(arguments))
    return message(b"F", head + b"".join(packed) + struct.pack("!H", 1))


def number(value: int) -> bytes:
    return struct.pack("!I", value)


async def result(client: Wire, sent: bytes) -> bytes | None:
    """What a function returns; the client is idle afterwards, or in its block."""
    client.send(sent)
    kind, body = await client.read()
    assert kind == b"V"
    assert (await client.read())[0] == b"Z"
    (length,) = struct.unpack_from("!i", body)
    assert length in (-1, len(body) - 4)
    return None if length < 0 else body[4:]


@given_by(with_node)
async def test_functions_are_called_by_their_oid(node: Node) -> None:
    async with await Wire.connect(node) as client:
        assert await result(client, call(CREATE, number(70000))) == number(70000)
        await client.ask(query("BEGIN"))
        assert await result(client, call(OPEN, number(70000), number(0x20000))) == number(0)
        assert await result(client, call(WRITE, number(0), b"some data")) == number(9)
        await client.ask(query("COMMIT"))
        assert await result(client, call(GET, number(70000))) == b"some data"
        assert await result(client, call(GET, None)) is None


@given_by(with_node)
async def test_a_call_that_fails_is_answered_to_its_end(node: Node) -> None:
    async with await Wire.connect(node) as client:
        assert await client.ask(call(1)) == ["ERROR 42883 function with OID 1 does not exist", "Z I"]
        assert await client.ask(call(GET, number(5))) == ["ERROR 42704 large object 5 does not exist", "Z I"]
        few = "function call message contains 0 arguments but function requires 1"
        assert await client.ask(call(GET)) == [f"ERROR 08P01 {few}", "Z I"]
        await client.ask(query("BEGIN"))
        assert (await client.ask(call(GET, number(5))))[1] == "Z E"
        aborted = "current transaction is aborted, commands ignored until end of transaction block"
        assert await client.ask(call(GET, number(5))) == [f"ERROR 25P02 {aborted}", "Z E"]
        await client.ask(query("ROLLBACK"))
        assert await client.ask(query("SELECT 1")) == ["T", "D 1", "C SELECT 1", "Z I"]


async def test_the_leader_answers_calls_from_any_node() -> None:
    async with pair(TRUSTING) as both, await Wire.connect(both) as client:  # type: ignore[arg-type]
        assert await client.ask(query("SELECT 1")) == ["T", "D 1", "C SELECT 1", "Z I"]
        assert await result(client, call(CREATE, number(70000))) == number(70000)
        assert await client.ask(query("SELECT lo_put(70000, 0, 'here')")) == ["T", "D ", "C SELECT 1", "Z I"]
        assert await result(client, call(GET, number(70000))) == b"here"


async def test_a_descriptor_that_only_reads_sees_what_there_was(node: Node) -> None:
    reader, writer = session_of(node), session_of(node)
    await run(writer, "SELECT lo_from_bytea(70000, 'old')")
    await run(reader, "BEGIN")
    await run(reader, "SELECT lo_open(70000, 262144)")
    await run(writer, "SELECT lo_put(70000, 0, 'new and longer')")
    assert await run(reader, "SELECT loread(0, 100)") == [(b"old",)]
    assert await run(reader, "SELECT lo_get(70000)") == [(b"new and longer",)]
    await run(reader, "COMMIT")
    assert (await failure(reader, "SELECT loread(0, 100)")).sqlstate == "42704"


async def test_who_writes_an_object_at_once_writes_one_after_the_other(node: Node) -> None:
    first, second = session_of(node), session_of(node)
    await run(first, "SELECT lo_from_bytea(70000, '....')")
    await run(first, "BEGIN")
    await run(first, "SELECT lo_put(70000, 0, 'ab')")
    waiting = asyncio.create_task(run(second, "SELECT lo_put(70000, 2, 'cd')"))
    await run(first, "COMMIT")
    await waiting
    assert await run(first, "SELECT lo_get(70000)") == [(b"abcd",)]


async def test_two_sessions_make_the_first_objects_of_a_database(node: Node) -> None:
    sessions = [session_of(node) for _ in range(4)]
    made = await asyncio.gather(*(run(session, "SELECT lo_creat(-1)") for session in sessions))
    assert len({oid for [(oid,)] in made}) == 4
    assert await run(sessions[0], "SELECT count(*) FROM pg_largeobject_metadata") == [(4,)]


async def test_others_have_their_turns_beside_a_large_object(node: Node) -> None:
    busy, other = session_of(node), session_of(node)
    data = bytes(range(256)) * 40_000
    task = asyncio.create_task(run(busy, "SELECT lo_from_bytea(70000, $1)", (data,)))
    turns = 0
    while not task.done():
        await run(other, "SELECT 1")
        await asyncio.sleep(0)
        turns += 1
    await task
    assert turns > 20
    assert await run(busy, "SELECT lo_get(70000)") == [(data,)]
    assert await run(busy, "SELECT lo_unlink(70000)") == [(1,)]
    assert await run(busy, "SELECT count(*) FROM pg_largeobject") == [(0,)]
