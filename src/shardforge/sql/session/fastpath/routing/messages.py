"""What a routed statement sends to a leader in another process. Values travel as stored rows, and so exactly."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from shardforge.shard.state.command import KeyValue

FILTERED: Final = b"\0"
"""The result of a change whose row exists, but fails the condition."""


class PlanText(msgspec.Struct, frozen=True, array_like=True):
    """A statement from which the leader can make a plan."""

    database: str
    settings: dict[str, str]
    text: str
    types: tuple[int, ...]
    lifts: bool
    """Whether its literals or lists have become parameters."""


class Request(msgspec.Struct, frozen=True, array_like=True):
    """The sender's definitions are those from one entry of the catalog's log up to another."""

    defined: int
    position: int


class RunPlan(Request, frozen=True, tag=0):
    """One execution of a plan. It has the `text` until the leader has shown that it knows the plan."""

    plan: bytes
    params: bytes
    transaction_us: int
    statement_us: int
    formats: tuple[int, str, str]
    """extra_float_digits, bytea_output and client_encoding. Sessions that share a plan may differ in them."""
    text: PlanText | None


class AddRow(Request, frozen=True, tag=1):
    """An INSERT needs no plan. Its sender has to compute the row in any case, to find the key."""

    vacant: list[bytes]
    """The keys that must have no row yet."""
    writes: list[KeyValue]


encode: Final[Callable[[Request], bytes]] = msgspec.msgpack.Encoder().encode
decode: Final[Callable[[bytes], RunPlan | AddRow]] = msgspec.msgpack.Decoder(RunPlan | AddRow).decode
