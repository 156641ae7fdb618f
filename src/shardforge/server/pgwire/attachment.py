"""A client's way to the node that holds its session. After a change of the leader that may be this one."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

import msgspec

from shardforge.server import remote
from shardforge.server.peer.origin import Origin
from shardforge.server.pgwire.upstream import Upstream
from shardforge.server.sessions import SERVING_SECONDS, Sessions
from shardforge.sql.remote.messages import News
from shardforge.sql.remote.session import RemoteSession
from shardforge.sql.remote.transaction import ended

if TYPE_CHECKING:
    from shardforge.server.pgwire.forwarding import Forwarding


class Attachment:
    """The connection that carries one client's session to the leading node."""

    def __init__(self, forwarding: Forwarding, origin: Origin, upstream: Upstream) -> None:
        """`upstream`: the client has logged in there."""
        self.upstream = upstream
        self._forwarding = forwarding
        self._origin = origin

    def cancel(self) -> None:
        """Have the leader cancel what it does for the session."""
        news = self.upstream.news
        assert news is not None, "logged in"
        self._forwarding.cancel_there(self._origin, news.process_id, news.secret)


async def session_anew(
    sessions: Sessions, forwarding: Forwarding, origin: Origin, process_id: int, secret: bytes
) -> tuple[RemoteSession, Attachment]:
    """A session at the present leader for a client whose last one is lost. Raises DatabaseError.

    The client cancels its statements by the `process_id` and the `secret` that it was given first.
    """
    upstream, news = await _log_in(forwarding, origin)
    known = msgspec.structs.replace(news, process_id=process_id, secret=secret)
    with upstream.closed_on_error():
        session = await remote.begin(sessions, upstream, known, origin.host)
    session.leader_process_id = news.process_id
    return session, Attachment(forwarding, origin, upstream)


async def _log_in(forwarding: Forwarding, origin: Origin) -> tuple[Upstream, News]:
    """Log a client that has proved who it is in at the present leader.

    Raises DatabaseError when nobody leads for a while, or asks for a password.
    """
    origin = msgspec.structs.replace(origin, proven=True)
    loop = asyncio.get_running_loop()
    deadline = loop.time() + SERVING_SECONDS
    turn = "lost"
    while turn == "lost" and loop.time() < deadline:  # one that ceases to lead may have begun to answer
        upstream = await forwarding.session(origin, lambda greeting: None)
        if upstream is None:
            upstream = forwarding.session_here(origin)
        with upstream.closed_on_error():
            turn = await upstream.turn()
        if turn == "ready" and upstream.news is not None:
            return upstream, upstream.news
        upstream.close()
    raise ended()
