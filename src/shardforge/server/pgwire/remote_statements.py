"""Which of a client's prepared statements its own node has, and which the leader has.

A statement is prepared where the client's Parse is answered, and on the other side when it is first used there.
"""

from __future__ import annotations

import re
from typing import Final

from shardforge.server.pgwire.control import NAMES
from shardforge.server.pgwire.conversation import CLOSE, PARSE
from shardforge.server.pgwire.upstream import Upstream
from shardforge.sql.session.plan_cache.prepared import Prepared

_DEALLOCATES: Final = re.compile(rb"\bdeallocate\b", re.IGNORECASE)
_SEARCHED_BYTES_MAX: Final = 1 << 16
"""To send the names costs less than to search a longer text."""


class RemoteStatements:
    """The prepared statements of one client, while it has one leader."""

    def __init__(self, upstream: Upstream, prepared: dict[str, Prepared], known: dict[bytes, bytes]) -> None:
        """`prepared` is the session's; `known` has what the client was told that it has prepared, at any time."""
        self._upstream = upstream
        self._prepared = prepared
        self._known = known
        self.here = dict(known)
        """The statements that this node has: by name, their Parse messages."""
        self.there: dict[bytes, bytes] = {}
        """The statements that the leader has."""
        self._unsure: list[bytes] = []
        """Names whose Parse or Close an error may have prevented."""
        self._sent: set[bytes] = set()
        """Names that the leader may know."""

    def newest(self, name: bytes) -> bytes | None:
        """The Parse message that the client has sent last for a name."""
        return self.here.get(name) or self.there.get(name)  # the leader may still have one that was replaced here

    def parsed_there(self, name: bytes, body: bytes) -> None:
        """The client's Parse is about to be passed on."""
        if name and self.newest(name) is not None:
            self.make_known(name)  # the leader is to refuse a name that is taken
            self._unsure.append(name)
            return
        if name:
            self._close_there(name)
        self._learns(name, body)
        self._forget_here(name)

    def make_known(self, name: bytes) -> None:
        """Let the leader have a statement that is about to be used there."""
        body = self.here.get(name)
        if body is not None and self.there.get(name) != body:
            if name:
                self._close_there(name)
            self._upstream.pass_on(PARSE, body, hidden=True)
            self._learns(name, body)
        elif self.newest(name) is None:
            self._close_there(name)  # it may still have one that the client has given up
        self.before(self.newest(name) or b"")

    def before(self, text: bytes) -> None:
        """The leader is about to run a text: for DEALLOCATE it has to know which statements there are."""
        if self._upstream.replays and (len(text) > _SEARCHED_BYTES_MAX or _DEALLOCATES.search(text) is not None):
            self._upstream.pass_on(NAMES, b"".join([name + b"\0" for name in self.here]))

    def forget(self, name: bytes) -> None:
        """The leader drops a statement, or has dropped it."""
        self.there.pop(name, None)
        self._forget_here(name)

    def closed_there(self, name: bytes) -> None:
        """The client's Close is about to be passed on."""
        self.forget(name)
        self._unsure.append(name)

    def failed(self) -> None:
        """The leader has answered with an error: what stood behind it was not done."""
        for name in self._unsure:
            self.there.pop(name, None)

    def answered(self) -> None:
        """The leader has answered all that it was sent."""
        for name in self._unsure:
            body = self._known.get(name)
            if name and body != self.newest(name):
                self.forget(name)
                if body is not None:
                    self.here[name] = body
                    self._sent.add(name)
        self._unsure.clear()

    def _close_there(self, name: bytes) -> None:
        """A name can be given again only once the statement that has it is closed."""
        self.there.pop(name, None)
        if name in self._sent:
            self._upstream.pass_on(CLOSE, b"S" + name + b"\0", hidden=True)

    def _learns(self, name: bytes, body: bytes) -> None:
        self.there[name] = body
        self._unsure.append(name)
        self._sent.add(name)

    def _forget_here(self, name: bytes) -> None:
        self.here.pop(name, None)
        self._prepared.pop(name.decode(errors="replace"), None)
