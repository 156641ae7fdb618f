"""Encodes and reads a destination's small JSON objects: headers, ownership claims, manifests and `started` records."""

from __future__ import annotations

from typing import Final

import msgspec

from shardforge.backup.blocks import Codec, damaged
from shardforge.backup.destination import Destination
from shardforge.errors import StorageError

_UNREADABLE: Final = ("XX001", "42501")
"""Errors that affect a single object, such as a corrupt or archived one. Others may affect the whole destination."""


def encoded(document: msgspec.Struct) -> bytes:
    """Encode a document as JSON, without encryption."""
    return msgspec.json.format(msgspec.json.encode(document))


def decoded[S](data: bytes, kind: type[S], name: str) -> S:
    """The reverse of `encoded`. Raises StorageError XX001."""
    try:
        return msgspec.json.decode(data, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise damaged(name) from error


async def read[S](place: Destination, codec: Codec, name: str, kind: type[S]) -> S | str | None:
    """Return the document, or the reason why it cannot be read, or None if it does not exist."""
    try:
        stored = await place.get(name)
        data = None if stored is None else codec.open_document(stored, name)
        return decoded(data, kind, name) if isinstance(data, bytes) else data
    except StorageError as error:
        if error.sqlstate not in _UNREADABLE:
            raise
        return error.message
