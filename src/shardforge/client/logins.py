"""How calls authenticate, for both clients: a password is proved by SCRAM, and calls carry the token that it earns.

A token is renewed when the node refuses it, so no clock is needed. The refused call has done nothing.
Invariant: a role's password itself is sent only over TLS, which has verified the server.
"""

from __future__ import annotations

import base64
from typing import Any, Final

from shardforge.client.calls import (
    Failover,
    RpcError,
    Target,
    failure_of,
    is_unanswered,
    is_unknown_method,
)
from shardforge.client.scram import Exchange, Password
from shardforge.config.private_secrets import is_private_secret
from shardforge.errors import NetworkError
from shardforge.unpatched import perf_counter
from shardforge.v1 import database_pb2 as pb
from shardforge.v1.details import CHALLENGE

Metadata = tuple[tuple[str, str], ...]

RENEWALS_MAX: Final = 3
"""For one call. A second one is needed only if the connection breaks right after a login."""
_READ_ONLY: Final = "default_transaction_read_only"
_FOLLOWER_SETTINGS: Final = ("shardforge.consistency_level", _READ_ONLY)


class Logins:
    """The credentials of one client. Concurrent calls may each log in, and all their tokens are valid."""

    def __init__(self, target: Target) -> None:
        self.target = target
        self.password: Password | None = None
        self.without_login = _basic(target.user)
        if target.password and is_private_secret(target.password) and target.is_loopback:
            self.without_login = _basic(f"{target.user}:{target.password}")
        elif target.password:  # as for libpq, an empty one is none
            self.password = Password(target.password)
        self.by_stub: dict[Any, Metadata] = {}


class Call:
    """The attempts of one call, with the logins that they need. The clients do the I/O."""

    def __init__(self, logins: Logins, stubs: list[Any], method: str, request: Any, timeout: float | None) -> None:
        self._logins = logins
        self._failover = Failover(stubs)
        self._method = method
        self._request = request
        self._deadline = None if timeout is None else perf_counter() + timeout
        self._skips_login = logins.password is None
        self._renewals_left = RENEWALS_MAX
        self._exchange: Exchange | None = None
        """The login that is under way."""
        self._login: pb.LogInRequest
        self.stub: Any = None
        self.metadata: Metadata = logins.without_login

    @property
    def timeout(self) -> float | None:
        """The seconds that are left."""
        return None if self._deadline is None else self._deadline - perf_counter()

    def begin(self) -> pb.LogInRequest | None:
        """Begin the next attempt. Returns the first message of a login, if it needs one. Raises the last failure."""
        logins, self._exchange = self._logins, None
        self.stub = self._failover.next_stub()
        self.metadata = logins.without_login if self._skips_login else logins.by_stub.get(self.stub, ())
        if self.metadata or logins.password is None:
            return None
        self._exchange, self._login = Exchange(logins.password), _login_for(logins.target, self._request)
        self._login.client_first = self._exchange.first
        return self._login

    def prove(self, challenge: pb.LogInResponse) -> pb.LogInRequest:
        """The second message of the login. This may block. Raises NetworkError."""
        assert self._exchange is not None, "a login is under way"
        self._login.client_final = self._exchange.final(challenge.server_first)
        self._login.nonce = challenge.nonce
        return self._login

    def logged_in(self, answer: pb.LogInResponse) -> None:
        """Take the last answer of the login. Raises NetworkError."""
        assert self._exchange is not None, "a login is under way"
        if self._login.client_final or not self._login.accepts_trust:
            self._exchange.verify(answer.server_final)
        self.metadata = self._logins.by_stub[self.stub] = (("authorization", f"Bearer {answer.token}"),)
        self._exchange = None

    def failed(self, error: RpcError) -> None:
        """Note that the attempt has failed."""
        if self._renewals_left and any(name == CHALLENGE for name, _ in error.trailing_metadata() or ()):
            self._renewals_left -= 1
            self._logins.by_stub.pop(self.stub, None)
            self._failover.repeat(self.stub)
        elif self._exchange is None:
            self._failover.failed(self.stub, error)
        else:
            self._login_failed(error)

    def _login_failed(self, error: RpcError) -> None:
        target, lacks_login = self._logins.target, is_unknown_method(error)
        if lacks_login and target.tls is not False:  # a node of 0.6.0, during an upgrade
            self._logins.by_stub[self.stub] = _basic(f"{target.user}:{target.password}")
            self._failover.repeat(self.stub)
        elif lacks_login and self._method in ("GetClusterStatus", "GetMetrics"):  # 0.6.0 answers these for anybody
            self._skips_login = True
            self._failover.repeat(self.stub)
        elif lacks_login:
            hint = "Use TLS, a node that has been upgraded to 0.7.0, or the client or command of the node's release."
            self._failover.give_up(NetworkError("the server takes the password only in clear", "28000", hint=hint))
        elif is_unanswered(error):
            self._failover.pass_over(self.stub, error)
        else:
            self._failover.give_up(failure_of(error))


def _login_for(target: Target, request: Any) -> pb.LogInRequest:
    """The login's database selects the rule, and its settings let a node without a majority answer follower reads."""
    login = pb.LogInRequest(user=target.user, accepts_trust=target.accepts_trust)
    if isinstance(request, pb.ExecuteQueryRequest | pb.ExecuteTransactionRequest):
        login.database = request.database or target.user
        if isinstance(request, pb.ExecuteTransactionRequest) and request.read_only:
            login.settings[_READ_ONLY] = "on"
        login.settings.update(
            {name.lower(): value for name, value in request.settings.items() if name.lower() in _FOLLOWER_SETTINGS}
        )
    return login


def _basic(credentials: str) -> Metadata:
    return (("authorization", "Basic " + base64.b64encode(credentials.encode()).decode()),)
