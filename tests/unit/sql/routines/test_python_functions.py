"""Functions in Python: values both ways, errors, and what a cancelled call leaves."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace

import pytest

from shardforge.node import Node
from shardforge.sql.session.session import Session
from tests.asynchronous import async_fixture
from tests.inprocess import MEMORY, failure, run, run_text, running_node, session_of


@async_fixture
async def node() -> AsyncIterator[Node]:
    async with running_node(replace(MEMORY, sql=replace(MEMORY.sql, python_functions=True))) as node:
        async with asyncio.timeout(60):
            yield node


async def test_values_go_both_ways(session: Session) -> None:
    for signature, body, call, answer in (
        ("(a int, b int) returns int", "return max(a, b)", "select f(b => 3, a => 4)", [["4"]]),
        ("(t text) returns setof text", "yield from t.split()", "select * from f('a b')", [["a"], ["b"]]),
        ("(n int, out k int, out s text)", "return {'k': n, 's': 'x' * n}", "select * from f(3)", [["3", "xxx"]]),
        ("(n int) returns table (a int, b int[])", "return [(n, [n] * n)]", "select * from f(2)", [["2", "{2,2}"]]),
        ("(bytea, numeric) returns text", "return repr(args)", "select f('a', 1.50)", [["[b'a', Decimal('1.50')]"]]),
        ("(int[], date) returns text", "return str(args)", "select f('{1}', '2020-01-01')", [["[[1], '2020-01-01']"]]),
        ("() returns numeric[]", "return [[1, 2], [3, 4.5]]", "select f()", [["{{1,2},{3,4.5}}"]]),
        ("() returns jsonb", "return {'a': [1, None, True]}", "select f()", [['{"a": [1, null, true]}']]),
        ("(a int) returns int", "return None if a else 2 ** 30", "select f(1), f(0)", [[None, "1073741824"]]),
        ("() returns numeric", "return 2 ** 70", "select f()", [["1180591620717411303424"]]),
        ("(a int) returns bool", "GD['n'] = GD.get('n', 0) + a; return GD['n'] > 2", "select f(2), f(1)", [["f", "t"]]),
    ):
        await run(session, f"create function f{signature} language python as $$ {body} $$")
        assert (await run_text(session, call))[0] == answer
        await run(session, "drop function f")
    await session.close()


async def test_errors_say_where(session: Session) -> None:
    await run(session, "create function f(a int) returns int language python as $$\nreturn 1 // a\n$$")
    error = await failure(session, "select f(0)")
    assert (error.sqlstate, error.message.partition(":")[0]) == ("38000", "ZeroDivisionError")
    assert 'File "f"' in error.context
    assert (await failure(session, "create function g() returns int language python as 'return ('")).sqlstate == "42601"
    await run(session, "create function g() returns int language python as $$ import os; os._exit(3) $$")
    assert (await failure(session, "select g()")).sqlstate == "38000"
    assert await run(session, "select f(1)") == [(1,)]
    await session.close()


async def test_an_endless_call_stops_nobody_and_can_be_cancelled(session: Session, other: Session) -> None:
    await run(session, "create function f(a int) returns int language python as $$\nwhile a: pass\nreturn 1\n$$")
    endless = asyncio.create_task(run(session, "select f(1)"))
    for _ in range(100):
        assert await run(other, "select f(0)") == [(1,)]
    assert not endless.done()
    endless.cancel()
    with pytest.raises(asyncio.CancelledError):
        await endless
    assert await run(session, "select f(0)") == [(1,)]
    await session.close()
    await other.close()


async def test_only_superusers_make_them(node: Node) -> None:
    root = session_of(node)
    await run(root, "create function f() returns int language python as 'return 1'")
    await run(root, "create role bob")
    await run(root, "grant create on schema public to bob")
    bob = Session(node.instance, user="bob", database="shardforge")  # type: ignore[arg-type]
    assert await run(bob, "select f()") == [(1,)]
    assert (await failure(bob, "create function g() returns int language python as 'return 1'")).sqlstate == "42501"
    await bob.close()
    await root.close()


async def test_they_are_off_unless_the_configuration_says_otherwise() -> None:
    async with running_node() as node:
        session = session_of(node)
        error = await failure(session, "create function f() returns int language python as 'return 1'")
        assert (error.sqlstate, "sql.python_functions" in error.hint) == ("0A000", True)
        await session.close()
