"""Builds the source of one generated function, and tracks the objects that it uses."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import lru_cache
from typing import Any

type Generated = Callable[..., Any]


class Source:
    """A function under construction."""

    def __init__(self, head: str) -> None:
        """`head` is the `def` line. It must name the function `run`."""
        self.lines = [f" {head}"]
        self.depth = 2
        """The indentation of the next line."""
        self._objects: list[object] = []
        self._variables = 0

    def name_of(self, value: object) -> str:
        """Return a name by which the generated code can refer to an object."""
        self._objects.append(value)
        return f"c{len(self._objects) - 1}"

    def variable(self) -> str:
        """Return the name of a new local variable."""
        self._variables += 1
        return f"v{self._variables}"

    def add(self, *lines: str) -> None:
        """Append lines to the current block."""
        self.lines += [" " * self.depth + line for line in lines]

    @contextmanager
    def block(self, head: str) -> Iterator[None]:
        """Open an indented block under the line `head`."""
        self.add(head, " pass")
        self.depth += 1
        yield
        self.depth -= 1

    def function(self) -> Generated:
        """Compile and return the finished function."""
        names = ", ".join(f"c{place}" for place in range(len(self._objects)))
        return _maker("\n".join([f"def make({names}):", *self.lines, " return run"]))(*self._objects)


@lru_cache(maxsize=512)
def _maker(text: str) -> Callable[..., Generated]:
    """Compile the source. Functions with the same source share their code, so most plans compile nothing."""
    namespace: dict[str, Callable[..., Generated]] = {}
    exec(compile(text, "<generated>", "exec", dont_inherit=True), {}, namespace)
    return namespace["make"]
