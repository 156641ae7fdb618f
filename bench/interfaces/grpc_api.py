"""The server's time for gRPC calls, beside the wire protocol or a health check at the same node."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from typing import Any

import grpc
import psycopg

from bench.interfaces.loads import KEYS, Load, Side, keys, table_sql
from bench.servers import Running
from shardforge.v1 import database_pb2 as pb
from shardforge.v1.database_pb2_grpc import DatabaseServiceStub

Sides = Iterator[tuple[Side, Side]]
Driver = psycopg.Connection[Any]

CALLERS = 16
RESULT_BYTES = 64 << 20
OPTIONS = (("grpc.max_receive_message_length", RESULT_BYTES), ("grpc.enable_http_proxy", 0))
READ = "SELECT * FROM item WHERE id = "
CHANGE = "UPDATE item SET quantity = quantity + 1 WHERE id = "


@contextmanager
def clients(node: Running, rows: int) -> Iterator[tuple[Driver, Any, Any]]:
    """A driver's connection, a stub and its channel."""
    node.execute(*table_sql("item", rows))
    with node.connect() as driver, grpc.insecure_channel(f"127.0.0.1:{node.port}", OPTIONS) as channel:
        yield driver, DatabaseServiceStub(channel), channel


def served(node: Running, baseline: Callable[[], object], ours: Callable[[], object]) -> tuple[Side, Side]:
    return Side(baseline, node, counts_client=False), Side(ours, node, counts_client=False)


def wire_reads(driver: Driver, count: int) -> list[int]:
    return [driver.execute(READ + "%s", [key]).fetchall()[0][0] for key in keys(count)]


def grpc_reads(stub: Any, count: int) -> list[int]:
    requests = (pb.ExecuteQueryRequest(sql=READ + "$1", parameters=[pb.Value(int64_value=key)]) for key in keys(count))
    return [stub.ExecuteQuery(request).result.rows[0].values[0].int64_value for request in requests]


@contextmanager
def beside_health_check(node: Running, count: int) -> Sides:
    with clients(node, KEYS) as (_, stub, channel):
        check = channel.unary_unary("/grpc.health.v1.Health/Check")
        yield served(node, lambda: len([check(b"") for _ in range(count)]), lambda: len(grpc_reads(stub, count)))


@contextmanager
def by_key(node: Running, count: int) -> Sides:
    with clients(node, KEYS) as (driver, stub, _):
        yield served(node, lambda: wire_reads(driver, count), lambda: grpc_reads(stub, count))


@contextmanager
def many_callers(node: Running, count: int) -> Sides:
    with clients(node, KEYS) as (_, stub, _), ExitStack() as stack, ThreadPoolExecutor(CALLERS) as threads:
        drivers, counts = [stack.enter_context(node.connect()) for _ in range(CALLERS)], [count // CALLERS] * CALLERS
        yield served(
            node,
            lambda: list(threads.map(wire_reads, drivers, counts)),
            lambda: list(threads.map(grpc_reads, [stub] * CALLERS, counts)),
        )


@contextmanager
def rows(node: Running, count: int, *, streams: bool) -> Sides:
    sql = "SELECT * FROM item"
    with clients(node, count) as (driver, stub, _):

        def whole() -> int:
            return len(stub.ExecuteQuery(pb.ExecuteQueryRequest(sql=sql, max_result_bytes=RESULT_BYTES)).result.rows)

        def streamed() -> int:
            return sum(len(part.result.rows) for part in stub.StreamQuery(pb.StreamQueryRequest(sql=sql)))

        yield served(node, lambda: driver.execute(sql).rowcount, streamed if streams else whole)


@contextmanager
def transactions(node: Running, count: int, length: int) -> Sides:
    scattered = keys(count * length)
    groups = [scattered[first : first + length] for first in range(0, len(scattered), length)]
    with clients(node, KEYS) as (driver, stub, _):

        def by_wire() -> None:
            for group in groups:
                with driver.transaction():
                    driver.cursor().executemany(CHANGE + "%s", [[key] for key in group])

        def by_grpc() -> None:
            for group in groups:
                changes = [pb.Statement(sql=CHANGE + "$1", parameters=[pb.Value(int64_value=key)]) for key in group]
                stub.ExecuteTransaction(pb.ExecuteTransactionRequest(statements=changes))

        yield served(node, by_wire, by_grpc)


LOADS = [
    Load("by key, beside a health check", 500, 1.7, beside_health_check),
    Load("by key", 1000, 25, by_key),
    Load(f"by key, {CALLERS} callers", 960, 18, many_callers),
    Load("rows", 100_000, 3, lambda node, count: rows(node, count, streams=False)),
    Load("rows, streamed", 100_000, 3, lambda node, count: rows(node, count, streams=True)),
    Load("transactions of two statements", 200, 2.2, lambda node, count: transactions(node, count, 2)),
    Load("statements of one transaction", 1000, 4, lambda node, count: transactions(node, 1, count)),
]
