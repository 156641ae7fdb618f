"""Which of a client's prepared statements its own node has, and which the leader has.

A statement is prepared where the client's Parse is answered, and on the other side when it is first used there.
"""

from __future__ import annotations

import re
from typing import Final

from shardforge.server.pgwire.asides import NAMES
from shardforge.server.pgwire.conversation import CLOSE, PARSE
from shardforge.server.pgwire.upstream import Upstream
from shardforge.sql.session.prepared import Prepared

_DEALLOCATES: Final = re.compile(rb"\bdeallocate\b", re.IGNORECASE)
_SEARCHED_BYTES_MAX: Final = 1 << 16
"""To send the names costs less than to search a longer text."""


class RemoteStatements:
    """Those of one client, while it has one leader."""

    def __init__(self, upstream: Upstream, prepared: dict[str, Prepared], known: dict[bytes, bytes]) -> None:
        """`prepared` is the session's; `known` is what the client has prepared before it had this leader."""
        self._upstream = upstream
        self._prepared = prepared
        self.here = dict(known)
        """Those that this node has: by name, their Parse messages."""
        self.there: dict[bytes, bytes] = {}
        """Those that the leader has."""
        self._unsure: list[bytes] = []
        """Those of them that an error may have prevented."""
        self._sent: set[bytes] = set()
        """Names that the leader may know."""

    def parsed_there(self, name: bytes, body: bytes) -> None:
        """The client's Parse is about to be passed on."""
        self._close_there(name)
        self._learns(name, body)
        self._forget_here(name)

    def make_known(self, name: bytes) -> None:
        """Let the leader have a statement that is about to be used there."""
        body = self.here.get(name)
        if body is not None and self.there.get(name) != body:
            self._close_there(name)
            self._upstream.pass_on(PARSE, body, hidden=True)
            self._learns(name, body)
        self.before(body or self.there.get(name, b""))

    def before(self, text: bytes) -> None:
        """The leader is about to run a text: for DEALLOCATE it has to know which statements there are."""
        if self._upstream.replays and (len(text) > _SEARCHED_BYTES_MAX or _DEALLOCATES.search(text) is not None):
            self._upstream.pass_on(NAMES, b"".join([name + b"\0" for name in self.here]))

    def forget(self, name: bytes) -> None:
        """The leader drops a statement, or has dropped it."""
        self.there.pop(name, None)
        self._forget_here(name)

    def drop_unnamed(self) -> None:
        """A simple query is about to run here."""
        self.here.pop(b"", None)
        if self.there.pop(b"", None) is not None:
            self._upstream.pass_on(CLOSE, b"S\0", hidden=True)

    def failed(self) -> None:
        """The leader has answered with an error: what stood behind it was not done."""
        for name in self._unsure:
            self.there.pop(name, None)

    def answered(self) -> None:
        """The leader has answered all that it was sent."""
        self._unsure.clear()

    def _close_there(self, name: bytes) -> None:
        """A name can be given again only once the statement that has it is closed."""
        self.there.pop(name, None)
        if name in self._sent:
            self._sent.discard(name)
            self._upstream.pass_on(CLOSE, b"S" + name + b"\0", hidden=True)

    def _learns(self, name: bytes, body: bytes) -> None:
        self.there[name] = body
        self._unsure.append(name)
        if name:
            self._sent.add(name)

    def _forget_here(self, name: bytes) -> None:
        self.here.pop(name, None)
        self._prepared.pop(name.decode(errors="replace"), None)
