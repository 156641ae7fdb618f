"""The errors of gRPC calls that end without an answer of the node."""

from types import SimpleNamespace

import grpc
import pytest

from shardforge.client.calls import failure_of


@pytest.mark.parametrize(("is_login", "sqlstate"), [(True, "08001"), (False, "08007")])
def test_a_call_that_grpc_cancels_is_no_cancelled_statement(is_login, sqlstate):
    error = SimpleNamespace(code=lambda: grpc.StatusCode.CANCELLED, details=lambda: "", trailing_metadata=tuple)
    assert failure_of(error, is_login=is_login).sqlstate == sqlstate
