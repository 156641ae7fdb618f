"""Enum types. A value is a float that gives its label's sort position, and is never changed or reused.

Values are therefore compared, sorted, hashed and stored as numbers. The text and binary forms are both the label, which
each conversion looks up in the session's catalog (`TypeSettings`). If the settings have no catalog, the text form is
the number instead. The catalog stores enum values in that form, so renaming a label does not affect them.

Source: PostgreSQL 15, src/backend/utils/adt/enum.c.
"""

from __future__ import annotations

from typing import Any

from shardforge.sql.types.base import Codec, Input, Output, Receive, Send, TypeSettings
from shardforge.sql.types.encodings import text_receiver, text_sender


def enum_codec(oid: int) -> Codec:
    """The codec of an enum type."""

    def reader(settings: TypeSettings) -> Input:
        session: Any = settings
        if getattr(session, "catalog", None) is None:
            return float
        return lambda text: session.catalog.enum_in(oid, text)

    def writer(settings: TypeSettings) -> Output:
        session: Any = settings
        if getattr(session, "catalog", None) is None:
            return repr
        return lambda value: session.catalog.enum_out(oid, value)

    def receiver(settings: TypeSettings) -> Receive:
        read, text_of = reader(settings), text_receiver(settings)
        return lambda data: read(text_of(data))

    def sender(settings: TypeSettings) -> Send:
        write, bytes_of = writer(settings), text_sender(settings)
        return lambda value: bytes_of(write(value))

    return Codec(oid, reader, writer, receiver, sender)
