"""Finds a batch (*series*) of executions of one statement, as drivers send for `executemany`.

When an INSERT starts, the conversation looks ahead through the queued Bind and Execute messages, so that it can lock
the keys of the whole batch at once.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from typing import Any, Final

from shardforge.server.formats import LARGE_BYTES, decoded
from shardforge.server.pgwire import frontend
from shardforge.server.pgwire.extended import Template
from shardforge.sql.session.plan_cache.prepared import Prepared

MESSAGES_MAX: Final = 600
"""The maximum number of messages to look ahead. This bounds how long a key is locked before its statement runs."""


class Series:
    """The executions of a statement that directly follow the running one, with no other message in between."""

    def __init__(
        self, prepared: Prepared, templates: Mapping[bytes, Template], queued: Sequence[frontend.Message]
    ) -> None:
        self._prepared = prepared
        self._templates = templates
        self._queued = queued
        self.messages = 0
        """The number of queued messages that belong to the executions that `parameters` has yielded."""

    def parameters(self) -> Iterator[Sequence[Any]]:
        """Yield the parameters of each execution. Raises the error that its Bind would raise."""
        bound: Sequence[Any] | None = None
        for count, (kind, body) in enumerate(list(islice(self._queued, MESSAGES_MAX)), 1):
            if bound is None:
                bound = self._bind_parameters(body) if kind == frontend.BIND and len(body) <= LARGE_BYTES else None
                if bound is None:
                    return
            elif kind == frontend.EXECUTE and body.startswith(b"\0"):
                self.messages = count
                yield bound
                bound = None
            elif kind != frontend.DESCRIBE or body != frontend.UNNAMED_PORTAL:
                return

    def _bind_parameters(self, body: bytes) -> Sequence[Any] | None:
        """Return the parameters of a Bind, if it binds the same statement to the unnamed portal."""
        frame, values = frontend.split_bind(body)
        template = self._templates.get(frame)
        if template is None or template.prepared is not self._prepared or template.portal:
            return None
        return decoded(values, template.decoders) if len(values) == len(template.decoders) else None
