"""Calls over gRPC: statements and their values, transactions, errors, limits, time-outs and cancellation."""

from __future__ import annotations

import asyncio
import stat
from dataclasses import replace
from pathlib import Path
from typing import Any

import grpc
import pytest

from shardforge.errors import DatabaseError, NetworkError, QueryError, TransactionError
from shardforge.node import Node
from shardforge.server.grpc.service import OPTIONS
from shardforge.shard.leader.leader import lost_locks
from shardforge.txn.transaction import Transaction
from shardforge.v1 import database_pb2 as pb
from shardforge.v1 import database_pb2_grpc as pb_grpc
from shardforge.v1.details import DETAILS, error_of
from tests import http2
from tests.asynchronous import given_by
from tests.grpc_node import blocked, check, failure, gateway_of, row_locked, served, waiting
from tests.grpc_sql import Rpc, typed
from tests.inprocess import MEMORY
from tests.peers import LOOPS, until

# ---- statements --------------------------------------------------------------------------------------


@pytest.mark.parametrize("loop", LOOPS)
async def test_rows_have_types(loop: str) -> None:
    async with served() as (_, client):
        result = await client.execute(
            "SELECT 1 AS a, 2::bigint b, 1.5::float8 c, 1.50 d, 'x' e, true f, '\\x01ff'::bytea g, NULL h,"
            " date '2024-02-29' i, '{1,2}'::int[] j, '{\"k\": 1}'::jsonb k, 'abc'::varchar(5) l, 7::oid m,"
            " '3e2c9d6a-0000-4000-8000-000000000001'::uuid n, interval '1 day' o, 'NaN'::float4 p"
        )
        assert result.rows[0][:-1] == (
            1,
            2,
            1.5,
            "1.50",
            "x",
            True,
            b"\x01\xff",
            None,
            "2024-02-29",
            "{1,2}",
            '{"k": 1}',
            "abc",
            7,
            "3e2c9d6a-0000-4000-8000-000000000001",
            "1 day",
        )
        assert str(result.rows[0][-1]) == "nan"
        assert result.tag == "SELECT 1"
        assert [c.name for c in result.columns] == list("abcdefghijklmnop")
        assert [c.type for c in result.columns][:4] == [
            "integer",
            "bigint",
            "double precision",
            "numeric",
        ]
        assert (result.columns[11].type, result.columns[11].type_oid) == (
            "character varying(5)",
            1043,
        )


@given_by(check)
async def test_now_as_a_parameter_is_the_time_of_its_call(_: Node, client: Rpc) -> None:
    for _call in range(2):
        result = await client.execute("SELECT $1::timestamptz = now(), lower($2::tstzrange) = now()", ["now", "[now,)"])
        assert result.rows == [(True, True)]


@given_by(check)
async def test_parameters_come_back_as_they_went(_: Node, client: Rpc) -> None:
    given = [1, -1, 1 << 40, -(1 << 63), 0.1, True, "\u00e4'\\", b"\0\xff", None]
    named = {"numeric": "-1.20", "date": "0001-01-01", "jsonb": '{"a": [null]}', "text[]": '{a,"b\\""}'}
    marks = ", ".join(f"${n}" for n in range(1, len(given) + len(named) + 1))
    result = await client.execute(f"SELECT {marks}", [*given, *(typed(*pair) for pair in named.items())])
    assert list(result.rows[0]) == [*given, *named.values()]


@given_by(check)
async def test_large_values_stand_among_small_ones(_: Node, client: Rpc) -> None:
    text, data, document = "\u00e4b" * 600_000, bytes(range(256)) * 5000, f'{{"k": "{"v" * 1_100_000}"}}'
    await client.execute("CREATE TABLE large (id int PRIMARY KEY, t text, b bytea, j jsonb, n text)")
    for number in range(2):
        await client.execute("INSERT INTO large VALUES ($1, $2, $3, $4, NULL)", [number, text, data, document])
    found = await client.execute("SELECT * FROM large ORDER BY id")
    assert found.rows == [(number, text, data, document, None) for number in range(2)]
    assert found.tag == "SELECT 2"


@given_by(check)
async def test_a_string_takes_the_type_that_is_wanted(_: Node, client: Rpc) -> None:
    await client.execute("CREATE TABLE t (id smallint PRIMARY KEY, at timestamptz, n numeric(5,2))")
    done = await client.execute("INSERT INTO t VALUES ($1, $2, $3)", [1, "2024-01-01 00:00+00", "1.239"])
    assert (done.tag, done.rows_affected, done.rows) == ("INSERT 0 1", 1, [])
    result = await client.execute("SELECT * FROM t WHERE id = ANY($1)", ["{1,2}"])
    assert result.rows == [(1, "2024-01-01 00:00:00+00", "1.24")]
    error = await failure(client.execute("INSERT INTO t VALUES ($1, $2)", [2, "no"]))
    assert error.sqlstate == "22007"
    assert error.message == 'invalid input syntax for type timestamp with time zone: "no"'
    assert (await failure(client.execute("SELECT $1", []))).sqlstate == "08P01"
    assert (await failure(client.execute("SELECT $1::text", ["\0"]))).sqlstate == "22021"


@given_by(check)
async def test_every_kind_of_statement_or_a_refusal(_: Node, client: Rpc) -> None:
    await client.execute("CREATE TABLE t (id int PRIMARY KEY)")
    result = await client.execute("INSERT INTO t SELECT generate_series(1, 5) RETURNING id")
    assert (result.tag, len(result.rows)) == ("INSERT 0 5", 5)
    assert (await client.execute("UPDATE t SET id = id + 10 WHERE id > 3")).rows_affected == 2
    assert (await client.execute("EXPLAIN SELECT * FROM t")).columns[0].name == "QUERY PLAN"
    assert (await client.execute("")).tag == ""
    assert (await client.execute("SHOW server_version")).rows
    for refused in ("BEGIN", "COMMIT", "SAVEPOINT a", "COPY t TO STDOUT", "COPY t FROM STDIN"):
        assert (await failure(client.execute(refused))).sqlstate == "0A000", refused
    assert (await failure(client.execute("SELECT 1; SELECT 2"))).sqlstate == "42601"
    result = await client.execute("DROP TABLE IF EXISTS u")
    assert result.notices == ['NOTICE: table "u" does not exist, skipping']


@given_by(check)
async def test_settings_are_of_one_call(_: Node, client: Rpc) -> None:
    found = await client.execute("SHOW application_name", settings={"application_name": "me"})
    assert found.rows == [("me",)]
    assert (await client.execute("SHOW application_name")).rows == [("",)]
    for name, sqlstate in (
        ("nosuch", "42704"),
        ("user", "42704"),
        ("statement_timeout", "22023"),
    ):
        error = await failure(client.execute("SELECT 1", settings={name: "x"}))
        assert error.sqlstate == sqlstate, name


@given_by(check)
async def test_errors_have_all_their_fields(node: Node, client: Rpc) -> None:
    await client.execute("CREATE TABLE t (id int PRIMARY KEY, n int CHECK (n > 0))")
    error = await failure(client.execute("INSERT INTO t VALUES (1, 0)"))
    assert (type(error), error.sqlstate, error.table, error.constraint) == (
        QueryError,
        "23514",
        "t",
        "t_n_check",
    )
    assert str(error).startswith("Query error: new row for relation")
    error = await failure(client.execute("SELECT nosuch FROM t"))
    assert (error.sqlstate, error.position) == ("42703", 8)
    async with grpc.aio.insecure_channel(f"127.0.0.1:{node.address[1]}") as channel:
        stub = pb_grpc.DatabaseServiceStub(channel)
        with pytest.raises(grpc.aio.AioRpcError) as raw:
            await stub.ExecuteQuery(pb.ExecuteQueryRequest(sql="SELECT * FROM nosuch"))
    trailing = dict(raw.value.trailing_metadata())
    assert (raw.value.code(), trailing["sqlstate"]) == (grpc.StatusCode.NOT_FOUND, "42P01")
    assert error_of(trailing[DETAILS]) is not None


@pytest.mark.parametrize("letter", ["x", "\u00e9"])
@given_by(check)
async def test_a_long_error_keeps_its_sqlstate(_: Node, client: Rpc, *, letter: str) -> None:
    error = await failure(client.execute(f"SELECT '{letter * 20_000}'::int"))
    assert error.sqlstate == "22P02"
    assert error.message.startswith(f'invalid input syntax for type integer: "{letter * 100}')


# ---- transactions ------------------------------------------------------------------------------------


@given_by(check)
async def test_a_transaction_is_all_or_nothing(_: Node, client: Rpc) -> None:
    await client.execute("CREATE TABLE t (id int PRIMARY KEY)")
    done = await client.transaction(
        [("INSERT INTO t VALUES ($1)", [1]), "SELECT count(*) FROM t"], isolation_level=pb.ISOLATION_LEVEL_SERIALIZABLE
    )
    assert [r.tag for r in done.results] == ["INSERT 0 1", "SELECT 1"]
    assert done.results[1].rows == [(1,)]
    error = await failure(client.transaction(["INSERT INTO t VALUES (2)", "INSERT INTO t VALUES (1)", "SELECT 1"]))
    assert error.sqlstate == "23505"
    assert (await client.execute("SELECT count(*) FROM t")).rows == [(1,)]
    error = await failure(client.transaction(["INSERT INTO t VALUES (3)"], read_only=True))
    assert error.sqlstate == "25006"
    assert (await failure(client.transaction(["COMMIT"]))).sqlstate == "0A000"
    assert (await failure(client.transaction([], isolation_level=9))).sqlstate == "22023"
    assert (await client.transaction([])).results == []
    shown = await client.transaction(["SHOW transaction_isolation"], isolation_level=pb.ISOLATION_LEVEL_REPEATABLE_READ)
    assert shown.results[0].rows == [("repeatable read",)]


@given_by(check)
async def test_a_transaction_tells_which_statement_failed(node: Node, client: Rpc) -> None:
    async with grpc.aio.insecure_channel(f"127.0.0.1:{node.address[1]}") as channel:
        stub = pb_grpc.DatabaseServiceStub(channel)
        wanted = [pb.Statement(sql="SELECT 1"), pb.Statement(sql="SELECT 1/0")]
        with pytest.raises(grpc.aio.AioRpcError) as raw:
            await stub.ExecuteTransaction(pb.ExecuteTransactionRequest(statements=wanted))
    from google.rpc import status_pb2

    status = status_pb2.Status.FromString(dict(raw.value.trailing_metadata())[DETAILS])
    ours = pb.DatabaseError()
    assert status.details[0].Unpack(ours)
    assert (ours.statement, ours.sqlstate, ours.reaction) == (
        2,
        "22012",
        pb.REACTION_FIX_STATEMENT,
    )


@given_by(check)
async def test_a_deferred_constraint_fails_the_commit(_: Node, client: Rpc) -> None:
    await client.execute("CREATE TABLE p (id int PRIMARY KEY)")
    await client.execute("CREATE TABLE c (p int REFERENCES p DEFERRABLE INITIALLY DEFERRED)")
    error = await failure(client.transaction(["INSERT INTO c VALUES (1)"]))
    assert error.sqlstate == "23503"
    assert (await client.execute("SELECT * FROM c")).rows == []


@given_by(check)
async def test_a_commit_key_commits_once(_: Node, client: Rpc) -> None:
    await client.execute("CREATE TABLE t (id int PRIMARY KEY, n int)")
    await client.execute("CREATE TABLE u (id int PRIMARY KEY)")
    await client.execute("INSERT INTO t VALUES (1, 0)")
    adding: list[Any] = ["UPDATE t SET n = n + 1 RETURNING n", "INSERT INTO t VALUES (2, 0)"]
    first = await client.transaction(adding, commit_key="it's 1")
    assert (first.committed_before, first.results[0].rows) == (False, [(1,)])
    again = await client.transaction(adding, commit_key="it's 1")
    assert (again.committed_before, again.results) == (True, [])
    simple = await client.transaction(["UPDATE t SET n = n + 1"], commit_key="it's 1")
    assert simple.committed_before
    assert (await client.execute("SELECT sum(n) FROM t")).rows == [(1,)]
    for other in ("INSERT INTO u VALUES (1)", "INSERT INTO u SELECT 1/0"):
        error = await failure(client.transaction([other], commit_key="it's 1"))
        assert error.sqlstate == "22023", other
    assert (await client.execute("SELECT * FROM u")).rows == []


@given_by(check)
async def test_a_repeated_key_returns_no_value_however_it_was_set(node: Node, client: Rpc) -> None:
    await client.execute("CREATE TABLE t (id serial)")
    insert, config = "INSERT INTO t DEFAULT VALUES RETURNING id", "set_config('shardforge.commit_key', '{}', true)"
    for statements in (["SET LOCAL shardforge.commit_key = 'a'", insert], [insert, f"SELECT {config.format('b')}"]):
        assert not (await client.transaction(statements)).committed_before
        assert (await client.transaction(statements))[:2] == ([], True)
    await client.execute(f"{insert}, {config.format('c')}")
    assert (await failure(client.execute(f"{insert}, {config.format('c')}"))).sqlstate == "2DS00"
    forged = await client.transaction(["DO $$ BEGIN RAISE NOTICE SQLSTATE '01S00'; END $$", insert], commit_key="d")
    assert not forged.committed_before
    await client.transaction([insert], commit_key="e\\", settings={"standard_conforming_strings": "off"})
    assert (await client.transaction([insert], commit_key="e\\")).committed_before
    dropped = "DO $$ BEGIN SET LOCAL shardforge.commit_key = 'a'; PERFORM 1/0; EXCEPTION WHEN others THEN END $$"
    assert not (await client.transaction([dropped, insert])).committed_before
    assert (await failure(client.transaction([dropped, "SELECT 1/0"]))).sqlstate == "22012"
    assert (await client.execute("SELECT count(*) FROM t")).rows == [(6,)]


@given_by(check)
async def test_no_error_invites_a_retry_after_a_commit(node: Node, client: Rpc) -> None:
    def block(first: str, then: str) -> str:
        return f"DO $$ BEGIN INSERT INTO paid VALUES (1); {first}; {then}; END $$"

    await client.execute("CREATE TABLE paid (n int)")
    async with row_locked(node, client):
        for then, sqlstate in (("PERFORM FROM t FOR UPDATE NOWAIT", "55P03"), ("RAISE SQLSTATE '40001'", "40001")):
            assert (await failure(client.execute(block("NULL", then)))).sqlstate == sqlstate
            error = await failure(client.execute(block("COMMIT", then)))
            assert (error.sqlstate, sqlstate in error.detail) == ("40003", True)
        assert (await failure(client.execute(block("COMMIT", "PERFORM 1/0")))).sqlstate == "22012"
        task = asyncio.create_task(client.execute(block("COMMIT", "UPDATE t SET n = 5")))
        while (await client.execute("SELECT count(*) FROM paid")).rows != [(4,)]:  # noqa: ASYNC110
            await asyncio.sleep(0.005)
        await client.execute("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE query LIKE 'DO%'")
        assert (await failure(task)).sqlstate == "40003"


@given_by(check)
async def test_a_long_transaction_lets_others_run(node: Node, client: Rpc) -> None:
    await client.execute("SELECT 1")
    task, seen = asyncio.create_task(client.transaction([f"SET LOCAL app.n = {n % 7}" for n in range(700)])), set()
    while not task.done():
        await asyncio.sleep(0)
        seen.update(one.query for one in node.sessions.clients if one.query.startswith("SET"))
    assert len((await task).results) == 700
    assert len(seen) > 1


@given_by(check)
async def test_conflicts_are_retried_here(node: Node, client: Rpc) -> None:
    await client.execute("CREATE TABLE counter (n int)")
    await client.execute("INSERT INTO counter VALUES (0)")
    adding = ["SELECT n FROM counter", "UPDATE t SET n = n + 1", "UPDATE counter SET n = n + 1"]
    for retries in (0, 5):
        async with row_locked(node, client):
            work = client.transaction(adding, isolation_level=pb.ISOLATION_LEVEL_SERIALIZABLE, max_retries=retries)
            task = asyncio.create_task(work)
            await until(lambda: waiting(node))
            await client.execute("UPDATE counter SET n = n + 10")
        if retries:
            assert (await task).retries == 1
        else:
            assert (await failure(task)).sqlstate == "40001"
        await client.execute("DROP TABLE t")
    assert (await client.execute("SELECT n FROM counter")).rows == [(21,)]
    assert (await failure(client.transaction(adding, max_retries=101))).sqlstate == "22023"


# ---- limits, timeouts, cancellation ------------------------------------------------------------------


@given_by(check)
async def test_too_large_a_result_changes_nothing(node: Node, client: Rpc) -> None:
    await client.execute("CREATE TABLE t (id int PRIMARY KEY, v text)")
    async with grpc.aio.insecure_channel(f"127.0.0.1:{node.address[1]}") as channel:
        stub = pb_grpc.DatabaseServiceStub(channel)
        sql = "INSERT INTO t SELECT i, repeat('x', 1000000) FROM generate_series(1, 5) i RETURNING *"
        with pytest.raises(grpc.aio.AioRpcError) as raw:
            await stub.ExecuteQuery(pb.ExecuteQueryRequest(sql=sql))
        assert raw.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
        assert "max_result_bytes" in (error_of(dict(raw.value.trailing_metadata())[DETAILS]) or DatabaseError("")).hint
        with pytest.raises(grpc.aio.AioRpcError) as raw:
            await stub.ExecuteQuery(pb.ExecuteQueryRequest(sql=sql, max_result_bytes=1 << 40))
        assert raw.value.code() is grpc.StatusCode.INVALID_ARGUMENT
    assert (await client.execute("SELECT count(*) FROM t")).rows == [(0,)]
    assert len((await client.execute(sql)).rows) == 5
    error = await failure(client.execute("SELECT $1::text", ["x" * (17 << 20)]))
    assert error.sqlstate == "54000", "a request too large"
    assert (await client.execute("SELECT 1")).rows == [(1,)]


@given_by(check)
async def test_calls_beyond_the_limit_of_a_connection_wait_their_turn(_: Node, client: Rpc) -> None:
    async def call(number: int) -> object:
        if number % 2:
            return (await failure(client.execute("SELECT 1/0"))).sqlstate
        return (await client.execute("SELECT $1::int", [number])).rows

    found = await asyncio.gather(*map(call, range(400)))
    assert found == ["22012" if number % 2 else [(number,)] for number in range(400)]


@given_by(check)
async def test_keepalive_pings_never_end_a_call(node: Node, client: Rpc) -> None:
    reader, writer = await asyncio.open_connection(*node.address)
    writer.write(http2.PREFACE + http2.call(1, http2.QUERY, announced=100))
    for number in range(10):
        writer.write(http2.frame(http2.PING, 0, 0, b"ping %3d" % number))
        payload = b""
        while payload != b"ping %3d" % number:
            head = await reader.readexactly(9)
            assert head[3] != http2.GOAWAY
            payload = await reader.readexactly(int.from_bytes(head[:3], "big"))
    writer.close()


def test_grpc_knows_each_option() -> None:
    """It ignores a name that it does not know."""
    library = Path(grpc._cython.cygrpc.__file__).read_bytes()
    assert [name for name, _ in OPTIONS if name.encode() not in library] == []


@given_by(check)
async def test_a_cancelled_call_is_rolled_back(node: Node, client: Rpc) -> None:
    calls = node.sessions.clients
    async with row_locked(node, client):
        ends = ["cancel", "timeout", "close", "statement_timeout"]
        for end in ends:
            other = Rpc(f"127.0.0.1:{node.address[1]}")
            options: dict[str, Any] = {}
            if end == "timeout":
                options["timeout"] = 0.2
            elif end == "statement_timeout":
                options["settings"] = {"statement_timeout": "50ms"}
            task = await blocked(other, **options)
            await until(lambda task=task: waiting(node) or task.done())
            if task.done():  # on a busy machine the time can be up before the statement has begun
                assert options, end
                ends.append(end)
            if end == "cancel":
                task.cancel()
                with pytest.raises(asyncio.CancelledError):
                    await task
            elif end == "close":
                await other.close()
                await asyncio.gather(task, return_exceptions=True)
            elif end == "timeout":
                with pytest.raises(grpc.aio.AioRpcError, match="DEADLINE_EXCEEDED"):
                    await task
            else:
                assert (await failure(task)).sqlstate == "57014"
            await until(lambda: not calls)
            await other.close()
    assert (await client.execute("SELECT n FROM t")).rows == [(0,)]
    assert (await client.execute("UPDATE t SET n = 7")).rows_affected == 1


@given_by(check)
async def test_calls_cancelled_at_any_moment_leave_nothing(node: Node, client: Rpc) -> None:
    await client.execute("CREATE TABLE t (id int PRIMARY KEY, n int)")
    await client.execute("INSERT INTO t VALUES (1, 0)")
    for moment in range(60):
        tasks = [asyncio.create_task(client.execute("UPDATE t SET n = n + 1")) for _ in range(3)]
        for _ in range(moment):
            await asyncio.sleep(0)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
    assert (await client.execute("UPDATE t SET n = n + 1")).rows_affected == 1


@given_by(check)
async def test_every_call_is_answered_when_a_node_ceases_to_serve(node: Node, client: Rpc) -> None:
    sessions, instance = node.sessions, node.instance
    await client.execute("CREATE TABLE t (id serial PRIMARY KEY, n int)")
    sessions.serving_seconds = 0.01
    committed = 0
    for moment in range(60):
        tasks = [asyncio.create_task(client.execute("INSERT INTO t (n) VALUES (0)")) for _ in range(3)]
        for _ in range(moment * 2):
            await asyncio.sleep(0)
        await sessions.end_incarnation(TransactionError("another node leads", "57P01"))
        assert not sessions.clients
        done = await asyncio.gather(*tasks, return_exceptions=True)
        for one in done:
            assert not isinstance(one, BaseException) or (
                isinstance(one, DatabaseError) and one.sqlstate in ("57P01", "57P03", "40003")
            ), one
        committed += sum(not isinstance(one, BaseException) for one in done)
        doubtful = any(isinstance(one, DatabaseError) and one.sqlstate == "40003" for one in done)
        assert instance is not None
        sessions.serve(instance)
        count = (await client.execute("SELECT count(*) FROM t")).rows[0][0]
        assert count == committed or doubtful
        committed = count
    assert committed


@given_by(check)
async def test_a_session_can_be_cancelled_and_terminated_by_its_number(node: Node, client: Rpc) -> None:
    async with row_locked(node, client):
        for function, sqlstate in (
            ("pg_cancel_backend", "57014"),
            ("pg_terminate_backend", "57P01"),
        ):
            task = await blocked(client)
            await until(lambda: waiting(node))
            found = await client.execute("SELECT pid FROM pg_stat_activity WHERE query LIKE 'UPDATE t SET n = 5%'")
            await client.execute(f"SELECT {function}($1)", [found.rows[0][0]])
            error = await failure(task)
            assert error.sqlstate == sqlstate


async def test_a_stop_lets_calls_end_or_ends_them(node: Node) -> None:
    client = Rpc(f"127.0.0.1:{node.address[1]}")
    async with row_locked(node, client):
        task = await blocked(client)
        await until(lambda: waiting(node))
        (folder,) = gateway_of(node)._servers
        assert stat.S_IMODE(folder.stat().st_mode) == 0o700
        assert [path.name for path in folder.iterdir()] == ["s"], "nothing but the server's socket"
        await gateway_of(node).stop(0.05)
        with pytest.raises(grpc.aio.AioRpcError):
            await task
        assert not folder.exists()
    await client.close()


def test_sessions_are_limited_as_all_are() -> None:
    few = replace(MEMORY, sql=replace(MEMORY.sql, max_connections=3))

    async def body(node: Node, client: Rpc) -> None:
        async with row_locked(node, client):
            tasks = [await blocked(client) for _ in range(2)]
            assert node.instance is not None
            sessions = node.instance.sessions
            await until(lambda: len(sessions) == 3)
            error = await failure(client.execute("SELECT 1"))
            assert (type(error), error.sqlstate) == (NetworkError, "53300")
        assert [result.rows_affected for result in await asyncio.gather(*tasks)] == [1, 1]

    check(body, few)


@pytest.mark.interpreted
async def test_a_single_statement_is_run_again_when_it_has_lost_its_locks(monkeypatch: pytest.MonkeyPatch) -> None:
    commit = Transaction.commit

    async def fail_once(transaction: Transaction) -> None:
        if transaction.definitions is None:
            return await commit(transaction)
        monkeypatch.setattr(Transaction, "commit", commit)
        raise lost_locks()

    async with served() as (_, client):
        await client.execute("CREATE TABLE t AS SELECT 1 AS n")
        monkeypatch.setattr(Transaction, "commit", fail_once)
        assert (await client.execute("UPDATE t SET n = n + 1 RETURNING n")).rows == [(2,)]
        assert Transaction.commit is commit
        assert (await client.execute("TABLE t")).rows == [(2,)]
