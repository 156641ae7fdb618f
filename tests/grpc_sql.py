"""SQL over gRPC through the generated stubs, as a program in any language would call it."""

from __future__ import annotations

import asyncio
import base64
from contextlib import contextmanager
from typing import Any, NamedTuple

import grpc

from shardforge.client.addresses import TEST_CLUSTER_SECRETS
from shardforge.v1 import database_pb2 as pb
from shardforge.v1 import database_pb2_grpc as pb_grpc
from shardforge.v1.details import DETAILS, error_of

OPTIONS = (
    ("grpc.max_receive_message_length", 80 << 20),
    ("grpc.enable_http_proxy", 0),
    ("grpc.use_local_subchannel_pool", 1),
)
_FIELDS = {bool: "bool_value", int: "int64_value", float: "double_value", str: "string_value", bytes: "bytes_value"}


class Result(NamedTuple):
    columns: list[pb.Column]
    rows: list[tuple[Any, ...]]
    tag: str
    rows_affected: int
    notices: list[str]


class Transacted(NamedTuple):
    results: list[Result]
    committed_before: bool
    retries: int


def typed(name, text):
    return pb.Value(typed_value=pb.TypedValue(type=name, text=text))


def value_of(given):
    if given is None:
        return pb.Value(null_value=pb.NULL_VALUE)
    return given if isinstance(given, pb.Value) else pb.Value(**{_FIELDS[type(given)]: given})


def plain(value):
    kind = value.WhichOneof("kind")
    return None if kind == "null_value" else getattr(value, kind)


def result_of(result, notices=()):
    rows = [tuple(map(plain, row.values)) for row in result.rows]
    said = [f"{notice.severity}: {notice.message}" for notice in notices]
    return Result(list(result.columns), rows, result.command_tag, result.rows_affected, said)


@contextmanager
def as_database_errors():
    """An error of the node is raised as a DatabaseError, and one of gRPC itself as it is."""
    try:
        yield
    except grpc.aio.AioRpcError as error:
        details = dict(tuple(error.trailing_metadata() or ())).get(DETAILS)
        if details is None:
            raise
        raise error_of(details) from None


class Rpc:
    """One channel. `tls` is the authority to trust. Other keywords of a call are fields of its request."""

    def __init__(self, address, *, user="shardforge", password=None, database="", tls=None):
        if tls is None:
            self.channel = grpc.aio.insecure_channel(address, OPTIONS)
        else:
            self.channel = grpc.aio.secure_channel(address, grpc.ssl_channel_credentials(tls.read_bytes()), OPTIONS)
        self.stub = pb_grpc.DatabaseServiceStub(self.channel)
        credentials = user if password is None else f"{user}:{password}"
        self.metadata = (("authorization", f"Basic {base64.b64encode(credentials.encode()).decode()}"),)
        self.database = database

    async def call(self, method, request, timeout=None):
        with as_database_errors():
            return await getattr(self.stub, method)(request, timeout=timeout, metadata=self.metadata)

    async def execute(self, sql, parameters=(), *, timeout=None, **fields):
        fields = {"database": self.database, "max_result_bytes": 64 << 20, **fields}
        request = pb.ExecuteQueryRequest(sql=sql, parameters=map(value_of, parameters), **fields)
        response = await self.call("ExecuteQuery", request, timeout)
        return result_of(response.result, response.notices)

    def stream(self, sql, parameters=(), **fields):
        """The call of StreamQuery."""
        request = pb.StreamQueryRequest(database=self.database, sql=sql, parameters=map(value_of, parameters), **fields)
        return self.stub.StreamQuery(request, metadata=self.metadata)

    async def transaction(self, statements, **fields):
        """A statement is its text, or a pair of that and its parameters."""
        pairs = [(one, ()) if isinstance(one, str) else one for one in statements]
        given = [pb.Statement(sql=sql, parameters=map(value_of, parameters)) for sql, parameters in pairs]
        request = pb.ExecuteTransactionRequest(database=self.database, statements=given, **fields)
        response = await self.call("ExecuteTransaction", request)
        return Transacted([result_of(one) for one in response.results], response.committed_before, response.retries)

    async def close(self):
        await self.channel.close()

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_):
        await self.close()


def execute_at(address, sql, parameters=(), **fields):
    """One call on a channel of its own, for a test without an event loop."""

    async def call():
        async with Rpc(address, password=TEST_CLUSTER_SECRETS.get(address)) as rpc:
            return await rpc.execute(sql, parameters, **fields)

    return asyncio.run(call())
