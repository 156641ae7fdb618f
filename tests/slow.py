"""Cases that only `make test-all` runs, so that CI stays short."""

from __future__ import annotations

from collections.abc import Iterable

import pytest


def slow_after(count: int, cases: Iterable[object]) -> list[object]:
    """The cases of a parameter, of which only the first ones are not marked as slow."""
    return [case if at < count else pytest.param(case, marks=pytest.mark.slow) for at, case in enumerate(cases)]
