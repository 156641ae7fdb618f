"""How a key of the configuration is declared."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import field
from typing import Any, Final

RESTART: Final = "restart"
RELOAD: Final = "reload"
"""SIGHUP reads the key again."""
SYSTEM: Final = "system"
"""So it does, and ALTER SYSTEM sets it for all nodes."""
SECRET: Final = "a secret text"


def key(default: Any, check: Callable[[Any], Any], expected: str, doc: str, changes: str = RESTART) -> Any:
    """A configuration key. `check` returns the value to keep, or raises ValueError."""
    metadata = {"check": check, "expected": expected, "doc": doc, "changes": changes}
    return field(default=default, metadata=metadata, repr=expected is not SECRET)
