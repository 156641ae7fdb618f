"""What workers of the bulk paths write."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest


def sizes_of(monkeypatch: pytest.MonkeyPatch, work: type[Any], method: str, size: Callable[[Any], int]) -> list[int]:
    """The size of each result of a method, from now on."""
    sizes: list[int] = []
    call = getattr(work, method)

    def noted(*arguments: Any) -> Any:
        sizes.append(size(made := call(*arguments)))
        return made

    monkeypatch.setattr(work, method, noted)
    return sizes


def written_files(monkeypatch: pytest.MonkeyPatch, work: type[Any]) -> list[int]:
    """How many files each `write` of such a work makes, from now on."""
    return sizes_of(monkeypatch, work, "write", len)
