"""The lines that the nodes in the test's process write to their audit log."""

from __future__ import annotations

import json
import logging
from typing import Any


class Trail(logging.Handler):
    """Collects the lines."""

    def __init__(self) -> None:
        super().__init__()
        self.texts: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.texts.append(record.getMessage())

    def take(self, *fields: str) -> list[tuple[Any, ...]]:
        """Some fields of the lines that have come since the last call."""
        texts, self.texts = self.texts, []
        return [tuple(map(json.loads(text).get, fields)) for text in texts]
