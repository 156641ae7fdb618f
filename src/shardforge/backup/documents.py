"""The small objects of a place, which are JSON: headers, claims, manifests, and the records of unfinished backups."""

from __future__ import annotations

from typing import Final

import msgspec

from shardforge.backup.blocks import Codec, damaged
from shardforge.backup.place import Place
from shardforge.errors import StorageError

_UNREADABLE: Final = ("XX001", "42501")
"""Errors that concern one object, such as a damaged or an archived one. Others may concern the whole place."""


def encoded(document: msgspec.Struct) -> bytes:
    """A document before it is encrypted."""
    return msgspec.json.format(msgspec.json.encode(document))


def decoded[S](data: bytes, kind: type[S], name: str) -> S:
    """The reverse of `encoded`. Raises StorageError XX001."""
    try:
        return msgspec.json.decode(data, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise damaged(name) from error


async def read[S](place: Place, codec: Codec, name: str, kind: type[S]) -> S | str | None:
    """The document, or why it cannot be read; None if there is none."""
    try:
        stored = await place.get(name)
        data = None if stored is None else codec.open_document(stored, name)
        return decoded(data, kind, name) if isinstance(data, bytes) else data
    except StorageError as error:
        if error.sqlstate not in _UNREADABLE:
            raise
        return error.message
