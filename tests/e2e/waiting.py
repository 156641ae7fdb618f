"""Waiting for what another process or thread brings about, and tells nobody."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

SECONDS_MAX = 120.0


def until(holds: Callable[[], Any]) -> Any:
    """What a condition gives once it holds."""
    deadline = time.monotonic() + SECONDS_MAX
    while not (found := holds()):
        assert time.monotonic() < deadline, "it does not come about"
        time.sleep(0.02)
    return found
