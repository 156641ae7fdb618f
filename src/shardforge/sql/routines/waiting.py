"""A body that runs in the middle of an expression.

Expressions are synchronous and bodies are not, but most bodies never have to wait. So a body is run at once, as far as
it comes without waiting. In a server's process it can wait even so, wherever it is (`turns.waits`).

In other programs the expression stops (`MustWaitError`). Whoever evaluates the row awaits the rest of the body, and the
expression finds its result when it is evaluated again. Where nobody does that, in checks, keys of indexes and
conditions of outer joins, a body may only compute: for a while it skips its pauses, but it cannot wait.
"""

from __future__ import annotations

from collections.abc import Coroutine, Generator
from typing import Any, Final

from shardforge.scheduler.yielding import waits
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.waiting import MustWaitError, Steps

_CANNOT: Final = object()
PAUSES_MAX: Final = 200
"""Skipped in a row where a body cannot wait: about half a second."""


class _Rest:
    """What is left of a body that has to wait for `awaited`."""

    def __init__(self, body: Coroutine[Any, Any, Any], awaited: Any, context: EvalContext, steps: Steps) -> None:
        self._body = body
        self._awaited = awaited
        self._context = context
        self._steps = steps
        """Those of the body's own rows, which are others than the caller's."""

    def __await__(self) -> Generator[Any, Any, Any]:
        awaited = self._awaited
        while True:
            sent, failure = None, None
            try:
                sent = yield awaited
            except BaseException as error:  # noqa: BLE001 - a cancellation too is the body's
                failure = error
            before, self._context.steps = self._context.steps, self._steps
            try:
                awaited = self._body.send(sent) if failure is None else self._body.throw(failure)
            except StopIteration as end:
                return end.value
            finally:
                self._context.steps = before


def run_now(context: EvalContext, body: Coroutine[Any, Any, Any]) -> Any:
    """The result of a body. Raises: MustWaitError when it has to wait; then the rest runs when that is awaited."""
    before = context.steps
    steps = context.steps = Steps()
    try:
        awaited = body.send(None)
        while (failure := _waited(awaited)) is not _CANNOT:
            awaited = body.send(None) if failure is None else body.throw(failure)
        if not before.kept:
            _only_compute(body, awaited)
    except StopIteration as end:
        return end.value
    finally:
        context.steps = before

    async def rest() -> None:
        before.done(await _Rest(body, awaited, context, steps))

    raise MustWaitError(rest)


def _waited(awaited: Any) -> Any:
    """None once what is awaited is there, the error that came instead, or _CANNOT."""
    try:
        return None if waits(awaited) else _CANNOT
    except BaseException as error:  # noqa: BLE001 - a cancellation is raised where the body waits
        return error


def _only_compute(body: Coroutine[Any, Any, Any], awaited: Any) -> None:
    """Run on through pauses. Raises: StopIteration with the result; 0A000 at the first wait, or after many pauses."""
    pauses = 0
    while awaited is None and pauses < PAUSES_MAX:
        awaited = body.send(None)
        pauses += 1
    awaited = body.throw(MustWaitError(_never))
    while awaited is None:
        awaited = body.send(None)
    body.close()
    raise MustWaitError(_never)


async def _never() -> None:
    raise AssertionError("nobody waits for this")
