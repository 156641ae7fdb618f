"""Serializes the error that a node returns for a failed call, so that the caller can raise the same error. PURE.

An error's *family* is its base class, such as `StorageError`. A more specific subclass is not preserved.
"""

from __future__ import annotations

import msgspec

from shardforge.errors import ConsensusError, DatabaseError, NetworkError, QueryError, StorageError, TransactionError

_FAMILIES: dict[str, type[DatabaseError]] = {
    "consensus": ConsensusError,
    "storage": StorageError,
    "query": QueryError,
    "network": NetworkError,
    "transaction": TransactionError,
}


class _Fields(msgspec.Struct, frozen=True, array_like=True):
    family: str
    sqlstate: str
    message: str
    detail: str
    hint: str


_fields_decoder = msgspec.msgpack.Decoder(_Fields)


def encode_error(error: DatabaseError) -> bytes:
    """Encode an error's family and fields."""
    family = next((name for name, kind in _FAMILIES.items() if isinstance(error, kind)), "")
    fields = (family, error.sqlstate, error.message, error.detail, error.hint)
    return msgspec.msgpack.encode(tuple(_text(field) for field in fields))


def _text(value: str) -> str:
    return value.encode("utf-8", "replace").decode()  # UTF-8 cannot encode a lone surrogate


def decode_error(data: bytes) -> DatabaseError:
    """Decode an error. An unknown family becomes a plain DatabaseError. Raises NetworkError 08P01."""
    try:
        fields = _fields_decoder.decode(data)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise NetworkError(f"malformed message between nodes: an error: {error}", "08P01") from None
    family = _FAMILIES.get(fields.family, DatabaseError)
    return family(fields.message, fields.sqlstate, detail=fields.detail, hint=fields.hint)
