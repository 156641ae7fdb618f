"""A client's call goes to another node only if it has not left the machine."""

import grpc
import pytest

from shardforge.client.calls import Failover
from shardforge.errors import NetworkError


def unavailable(details):
    return grpc.aio.AioRpcError(grpc.StatusCode.UNAVAILABLE, grpc.aio.Metadata(), grpc.aio.Metadata(), details)


@pytest.mark.parametrize(
    ("failures", "sqlstate", "order"),
    [(["failed to connect", "connection reset"], "08007", "bca"), (["failed to connect"] * 3, "08001", "abc")],
)
def test_only_an_unreachable_node_is_passed_over(failures, sqlstate, order):
    stubs = list("abc")
    failover = Failover(stubs)
    for expected, details in zip("abc", failures, strict=False):
        assert failover.next_stub() == expected
        failover.failed(expected, unavailable(details))
    with pytest.raises(NetworkError) as raised:
        failover.next_stub()
    assert (raised.value.sqlstate, stubs) == (sqlstate, list(order))
