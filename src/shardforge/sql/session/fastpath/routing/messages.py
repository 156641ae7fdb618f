"""Defines the requests for a *routed* statement, which a shard's leader in another process runs for the session.

Values are sent in the stored row format, so they arrive unchanged.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from shardforge.shard.state.command import KeyValue

FILTERED: Final = b"\0"
"""The result of a change whose row exists but does not satisfy the WHERE clause."""


class PlanText(msgspec.Struct, frozen=True, array_like=True):
    """Everything that the leader needs to plan a statement."""

    database: str
    settings: dict[str, str]
    text: str
    types: tuple[int, ...]
    lifts: bool
    """Whether its literals or lists were turned into parameters."""
    outcomes: tuple[int, ...] = ()
    """Selects a variant of its plan. A node that ignores this gets another digest, and declines."""


class Request(msgspec.Struct, frozen=True, array_like=True):
    """A routed request.

    The definitions that the sender used are unchanged from catalog log entry `defined` to `position`.
    """

    defined: int
    position: int


class RunPlan(Request, frozen=True, tag=0):
    """One execution of a plan. It includes `text` until the leader is known to have the plan."""

    plan: bytes
    params: bytes
    transaction_us: int
    statement_us: int
    formats: tuple[int, str, str]
    """extra_float_digits, bytea_output and client_encoding. Sessions that share a plan may differ in them."""
    text: PlanText | None


class AddRow(Request, frozen=True, tag=1):
    """An INSERT. It needs no plan, because the sender has to compute the row anyway to find its key."""

    vacant: list[bytes]
    """The keys that must not exist yet."""
    writes: list[KeyValue]


encode: Final[Callable[[Request], bytes]] = msgspec.msgpack.Encoder().encode
decode: Final[Callable[[bytes], RunPlan | AddRow]] = msgspec.msgpack.Decoder(RunPlan | AddRow).decode
