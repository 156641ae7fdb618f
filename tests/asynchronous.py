"""Asynchronous tests: `async def test_...` runs in an event loop of its own (`tests/conftest.py`).

A running node, a session or the like comes from an `async_fixture`. `tests/fixtures.py` has the usual ones:

    async def test_something(node, session, tmp_path): ...

A test that needs another loop, or a setup with arguments, is `given_by` the function that runs it:

    @given_by(run_scene, nodes=4)
    async def test_something(cluster, *, tmp_path): ...

What the function gives comes first. Fixtures of pytest are keyword-only.
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from functools import wraps
from typing import Any

import pytest

Test = Callable[..., Awaitable[None]]


@dataclass(eq=False)
class _Deferred:
    """What pytest holds for an asynchronous fixture, because the test's loop does not run yet."""

    make: Callable[..., Any]
    fixtures: dict[str, Any]


def async_fixture(make: Callable[..., Any]) -> Any:
    """A fixture from a function that returns a coroutine, an asynchronous generator or a context manager.

    It begins and ends in the task of a test that names it, so a timeout around its `yield` bounds the test.
    Unlike in pytest's own fixtures, the test's exception is raised at the `yield`.
    """

    def defer(**fixtures: Any) -> _Deferred:
        return _Deferred(asynccontextmanager(make) if inspect.isasyncgenfunction(make) else make, fixtures)

    defer.__signature__ = inspect.signature(make)  # type: ignore[attr-defined]
    return pytest.fixture(defer)


async def call_with_fixtures(test: Test, fixtures: dict[str, Any]) -> None:
    """Begin each asynchronous fixture once, run the test, and end them in reverse order."""
    values: dict[_Deferred, Any] = {}

    async def value_of(fixture: Any) -> Any:
        if not isinstance(fixture, _Deferred):
            return fixture
        if fixture not in values:
            made = fixture.make(**{name: await value_of(one) for name, one in fixture.fixtures.items()})
            values[fixture] = await (made if inspect.isawaitable(made) else stack.enter_async_context(made))
        return values[fixture]

    async with AsyncExitStack() as stack:
        await test(**{name: await value_of(one) for name, one in fixtures.items()})


def given_by(maker: Callable[..., object], *args: Any, **options: Any) -> Callable[[Test], Callable[..., None]]:
    """Run the decorated test inside `maker(test, *args, **options)`."""

    def decorate(test: Test) -> Callable[..., None]:
        @wraps(test)
        def run(**fixtures: Any) -> None:
            maker(lambda *given: test(*given, **fixtures), *args, **options)

        signature = inspect.signature(test)
        keyword_only = [p for p in signature.parameters.values() if p.kind is p.KEYWORD_ONLY]
        run.__signature__ = signature.replace(parameters=keyword_only)  # type: ignore[attr-defined]
        return run

    return decorate
