"""Large requests are read in pieces, and mean what protobuf makes of them."""

from __future__ import annotations

import pytest

from shardforge.errors import NetworkError
from shardforge.scheduler import sliced
from shardforge.server.grpc import large_requests
from shardforge.server.grpc.large_requests import Asked, read_head, read_query, read_transaction
from shardforge.server.grpc.values import LargeParameter, parameters_of
from shardforge.sql.types.integers import regtype_named
from shardforge.v1 import database_pb2 as pb

LONG = "größer als alles, was auf einmal geht"
VALUES = [
    pb.Value(string_value=LONG),
    pb.Value(int64_value=-7),
    pb.Value(null_value=pb.NULL_VALUE),
    pb.Value(bytes_value=b"\0\xff" * 40),
    pb.Value(typed_value=pb.TypedValue(type="numeric", text="1" * 60)),
    pb.Value(typed_value=pb.TypedValue(type="text", text="short")),
    pb.Value(double_value=0.5),
]
QUERY = pb.ExecuteQueryRequest(
    database="d", sql=f"SELECT $1, '{LONG}'", parameters=VALUES, settings={"a": "b"}, max_result_bytes=5
)
TRANSACTION = pb.ExecuteTransactionRequest(
    statements=[pb.Statement(sql="SELECT 1"), pb.Statement(sql=LONG, parameters=VALUES)],
    read_only=True,
    commit_key="k",
    settings={"a": "b"},
)


@pytest.fixture(autouse=True)
def _small_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sliced, "PIECE", 30)


def _same(found: Asked, expected: Asked) -> None:
    assert found.sql == expected.sql
    assert parameters_of(found.parameters, regtype_named) == parameters_of(expected.parameters, regtype_named)


async def test_a_query() -> None:
    head, asked = await read_query(QUERY.SerializeToString())
    assert (head.database, dict(head.settings), head.max_result_bytes) == ("d", {"a": "b"}, 5)
    assert (head.sql, len(head.parameters)) == ("", 0)
    _same(asked, QUERY)
    assert [isinstance(value, LargeParameter) for value in asked.parameters] == [
        True,
        False,
        False,
        True,
        True,
        *[False] * 2,
    ]


async def test_a_transaction() -> None:
    data = TRANSACTION.SerializeToString()
    head, statements = await read_transaction(data)
    assert (head.read_only, head.commit_key, dict(head.settings)) == (True, "k", {"a": "b"})
    for found, expected in zip(statements, TRANSACTION.statements, strict=True):
        _same(found, expected)
    assert (await read_head(pb.ExecuteTransactionRequest, data)).commit_key == "k"


@pytest.mark.parametrize("cut", [1, 5, 100])
async def test_what_is_cut_short_is_refused(cut: int) -> None:
    with pytest.raises(NetworkError, match="the request is no ExecuteQueryRequest"):
        await read_query(QUERY.SerializeToString()[:-cut] + b"\x12\xff")


async def test_a_statement_in_no_utf8_is_refused() -> None:
    data = QUERY.SerializeToString().replace("ß".encode(), b"\xff\xff")
    with pytest.raises(NetworkError, match="the request is no"):
        await read_query(data)


async def test_a_small_request_is_read_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sliced, "PIECE", 1 << 20)
    monkeypatch.delattr(large_requests, "_divided")
    head, asked = await read_query(QUERY.SerializeToString())
    assert head is asked
