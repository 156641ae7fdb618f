"""A coroutine run at once up to its first wait, which most never reach; whoever needs its end awaits the rest."""

from __future__ import annotations

from collections.abc import Coroutine, Generator
from typing import Any


class _Park:
    """The value that a flow yields to wait for `resume` rather than for a future."""

    def __await__(self) -> Generator[_Park]:
        yield self


PARK = _Park()
"""`await PARK` returns when somebody calls `Flow.resume`."""


class Begun(Generator[Any, None, Any]):
    """A coroutine run at once up to its first wait. One that has not `ended` must be awaited by a flow."""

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
        """The same as for any generator, compiled."""
        return self.send(None)

    def send(self, _: None) -> Any:
        """Yield what it waits for first, then go on. The flow that awaits it has just been resumed: no PARK."""
        if self._error is not None:
            raise self._error
        waits_for, self._waits_for = self._waits_for, PARK
        return self._coroutine.send(None) if waits_for is PARK else waits_for

    def throw(self, *error: Any) -> Any:
        """An exception where it waits."""
        return self._coroutine.throw(*error)
