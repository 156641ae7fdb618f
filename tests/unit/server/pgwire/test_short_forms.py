"""The short ways to read a client's commonest bytes give what the general ones give."""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import Any

import pytest

from shardforge.errors import DatabaseError
from shardforge.server.formats import Decoder
from shardforge.server.pgwire.frontend import MessageReader
from shardforge.sql.session.settings.values import Settings
from shardforge.sql.types.registry import input_function, receive_function

TEXTS = ["", "-", "--1", "+1", " 1", "1-", "-0", "1:", "/1", *(s + "9" * n for s in ("", "-") for n in range(1, 21))]


def outcome(read: Callable[[Any], Any], given: str | bytes) -> Any:
    try:
        return read(given)
    except DatabaseError as error:
        return error.sqlstate, error.message


@pytest.mark.parametrize("oid", [20, 21, 23])
def test_integer_parameters_are_read_as_their_types_read_them(oid: int) -> None:
    settings = Settings({})
    for text in TEXTS:
        assert outcome(Decoder(oid, 0, settings).value, text.encode()) == outcome(input_function(oid, settings), text)
    for raw in [byte * size for byte in (b"\x7f", b"\x80", b"\xff") for size in range(10)]:
        assert outcome(Decoder(oid, 1, settings).value, raw) == outcome(receive_function(oid, settings), raw)


@pytest.mark.parametrize("rows_max", range(3))
def test_the_messages_behind_a_bind_do_not_depend_on_how_they_arrive(rows_max: int) -> None:
    bind, execute, sync = (ord("B"), bytes(8)), (ord("E"), struct.pack("!xi", rows_max)), (ord("S"), b"")
    messages = [bind, (ord("D"), b"P\0"), execute, sync, bind, execute, sync]
    data = b"".join(struct.pack("!BI", kind, len(body) + 4) + body for kind, body in messages)
    reader = MessageReader()
    reader.resume()
    for cut in range(len(data)):
        assert reader.feed(data[:cut]) + reader.feed(data[cut:]) == messages
