"""A client's call goes to another node only if it has not left the machine."""

from types import SimpleNamespace

import grpc
import pytest

from shardforge.client.calls import Channels, Target, failure_of
from shardforge.client.flows import run
from shardforge.errors import NetworkError


def unavailable(details):
    return grpc.aio.AioRpcError(grpc.StatusCode.UNAVAILABLE, grpc.aio.Metadata(), grpc.aio.Metadata(), details)


@pytest.mark.parametrize(
    ("failures", "sqlstate", "order"),
    [(["failed to connect", "connection reset"], "08007", "bca"), (["failed to connect"] * 3, "08001", "cab")],
)
def test_only_an_unreachable_node_is_passed_over(failures, sqlstate, order):
    def call(*_):
        raise failure_of(unavailable(left.pop(0)), is_login=False)

    left, channels = list(failures), Channels(Target("a:1,b:1,c:1", "u", None, "", tls=True))
    channels._routes = [SimpleNamespace(name=name, call=call) for name in "abc"]
    with pytest.raises(NetworkError) as raised:
        run(channels.call("LeaveCluster", None, None))
    assert (raised.value.sqlstate, left, [route.name for route in channels._routes]) == (sqlstate, [], list(order))
