"""Defines the evaluation context of a statement that runs without operators."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from shardforge.sql.execute.context import ExecContext


class Parameters:
    """The evaluation context for the expressions of a single-row statement."""

    __slots__ = ("eval", "outer", "params")

    def __init__(self, context: ExecContext, params: Sequence[Any]) -> None:
        self.eval = context.eval
        self.params = params
        self.outer: dict[Any, Any] = {}


class MissingRow:
    """Returned by a fast path whose row must be requested from its shard leader. It holds the state to resume with."""

    __slots__ = ("context", "ctx", "key")

    def __init__(self, context: ExecContext, ctx: Parameters, key: bytes) -> None:
        self.context = context
        self.ctx = ctx
        self.key = key
