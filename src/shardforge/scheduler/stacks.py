"""Provides the separate stacks (greenlets) on which preemptible coroutines run; see `slices`."""

from __future__ import annotations

from typing import Any

from greenlet import GreenletExit, getcurrent, greenlet


class Stack(greenlet):  # type: ignore[misc]  # without types
    """A reusable stack that runs one coroutine step at a time."""

    caller: greenlet
    """The greenlet that is waiting for the current step."""
    nested: bool
    """Whether it was created on another stack. It then permanently inherits that stack's recursion depth."""

    @classmethod
    def started(cls) -> Stack:
        """Create a stack that is waiting for its first step."""
        stack = cls()
        stack.caller = getcurrent()
        stack.nested = isinstance(stack.caller, Stack)
        stack.switch()
        return stack

    def run(self) -> None:
        """Repeatedly receive (function, arguments) and return [result, error]."""
        outcome: list[Any] = [None, None]  # the receiver clears it, or an idle stack would keep an error's frames alive
        while True:
            function, arguments = self.caller.switch(outcome)
            try:
                outcome = [function(*arguments), None]
            except GreenletExit:  # the stack is being discarded
                return
            except BaseException as error:  # noqa: BLE001  # raised where the coroutine is awaited
                outcome = [None, error]
            del function, arguments  # otherwise they would stay alive until the next step
