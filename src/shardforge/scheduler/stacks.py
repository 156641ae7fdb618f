"""Stacks of their own for coroutines that may stop amid synchronous work (`slices`)."""

from __future__ import annotations

from typing import Any

from greenlet import GreenletExit, getcurrent, greenlet


class Stack(greenlet):  # type: ignore[misc]  # without types
    """Steps coroutines, one after the other."""

    caller: greenlet
    """Where the event loop waits for this step."""
    nested: bool
    """It was made on another stack. It begins at that one's depth of recursion for good, so it may have little room."""

    @classmethod
    def started(cls) -> Stack:
        """A new stack that waits for its first step."""
        made = cls()
        made.caller = getcurrent()
        made.nested = isinstance(made.caller, Stack)
        made.switch()
        return made

    def run(self) -> None:
        """Take (function, arguments), give back [result, error]."""
        outcome: list[Any] = [None, None]  # its receiver empties it, or an idle stack would keep an error's frames
        while True:
            function, arguments = self.caller.switch(outcome)
            try:
                outcome = [function(*arguments), None]
            except GreenletExit:  # nobody will go on with it
                return
            except BaseException as error:  # noqa: BLE001  # raised where the coroutine is awaited
                outcome = [None, error]
            del function, arguments  # they would live until the next step
