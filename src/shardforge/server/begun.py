"""Runs a coroutine eagerly up to its first suspension, which most coroutines never reach.

The PostgreSQL protocol uses this to handle a message directly in the callback that received it. If the handler does
suspend, the connection's *flow* awaits the rest of it. A flow is a coroutine that is stepped without an asyncio task
(`pgwire/flow.py`).
"""

from __future__ import annotations

from collections.abc import Coroutine, Generator
from typing import Any


class _Park:
    """The value that a flow yields to wait for `resume` instead of for a future."""

    def __await__(self) -> Generator[_Park]:
        yield self


PARK = _Park()
"""`await PARK` suspends until `Flow.resume` is called."""


class Begun(Generator[Any, None, Any]):
    """A coroutine that has run eagerly up to its first suspension. Unless it has `ended`, a flow must await it."""

    __slots__ = ("_coroutine", "_error", "_waits_for", "ended", "result")

    def __init__(self, coroutine: Coroutine[Any, Any, Any]) -> None:
        self._coroutine = coroutine
        self._waits_for: Any = PARK
        self._error: BaseException | None = None
        self.ended = False
        self.result: Any = None
        """The coroutine's result, if it has ended."""
        try:
            self._waits_for = coroutine.send(None)
        except StopIteration as end:
            self.ended = True
            self.result = end.value
        except BaseException as error:  # noqa: BLE001  # raised where it is awaited
            self._error = error

    def __await__(self) -> Generator[Any, None, Any]:
        return self

    def __next__(self) -> Any:
        """Equivalent to `send(None)`, as for any generator, but compiled."""
        return self.send(None)

    def send(self, _: None) -> Any:
        """Yield the future that the coroutine is waiting for, and resume the coroutine on later calls.

        A pending PARK is not yielded, because the awaiting flow has just been resumed.
        """
        if self._error is not None:
            raise self._error
        waits_for, self._waits_for = self._waits_for, PARK
        return self._coroutine.send(None) if waits_for is PARK else waits_for

    def throw(self, *error: Any) -> Any:
        """Raise an exception in the coroutine at its suspension point."""
        return self._coroutine.throw(*error)
