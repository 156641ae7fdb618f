"""Pools the sessions of finished calls for later calls with the same role, database and settings.

Invariant: an idle session is suspended (`Session.try_suspend`). It holds no resources and its instance does not list
it. So it counts against no limit, blocks no DROP or drain, and needs no `close`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Hashable
from typing import Final

from shardforge.server.formats import ParameterDecoder
from shardforge.server.grpc.results import Shapes
from shardforge.sql.session.session import Session

IDLE_MAX: Final = 64
IDLE_SECONDS: Final = 60.0
"""The pool is cleared at this interval, because each session keeps a version of the catalog alive."""


class CallSession:
    """A session with the decoders and encoders that its calls have cached."""

    def __init__(self, session: Session) -> None:
        self.session = session
        self.parameters = ParameterDecoder(session.settings)
        self.shapes = Shapes(session.settings)

    def drop(self) -> None:
        """Release a suspended session's catalog snapshot now.

        The session has reference cycles, so the snapshot would otherwise stay alive until the garbage collector runs.
        """
        self.session.forget_catalog()


class IdleSessions:
    """The idle sessions of one node. Beyond `IDLE_MAX`, sessions of the least recently used key are evicted."""

    def __init__(self) -> None:
        self._by_key: dict[Hashable, list[CallSession]] = {}
        self._count = 0
        self._expiry: asyncio.TimerHandle | None = None

    def __len__(self) -> int:
        return self._count

    def take(self, key: Hashable) -> CallSession | None:
        """Remove and return a pooled session with this key, if there is one."""
        pooled = self._by_key.get(key)
        if pooled is None:
            return None
        if len(pooled) == 1:
            del self._by_key[key]
        self._count -= 1
        return pooled.pop()

    def keep(self, key: Hashable, suspended: CallSession) -> None:
        """Add a suspended session to the pool."""
        self._by_key[key] = [*self._by_key.pop(key, ()), suspended]
        self._count += 1
        if self._count > IDLE_MAX and (evicted := self.take(next(iter(self._by_key)))) is not None:
            evicted.drop()
        if self._expiry is None:
            self._expiry = asyncio.get_running_loop().call_later(IDLE_SECONDS, self.clear)

    def clear(self) -> None:
        """Drop all pooled sessions."""
        if self._expiry is not None:
            self._expiry.cancel()
        for pooled in self._by_key.values():
            for one in pooled:
                one.drop()
        self._by_key, self._count, self._expiry = {}, 0, None
