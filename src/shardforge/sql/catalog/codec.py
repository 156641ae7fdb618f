"""Defines the keys and the encoding of the catalog's rows in the meta shard.

    s catalog <kind> <database> <id>                     a descriptor: version mark, tag, database, then msgpack
    s catalogname <class> <database> <schema> <name>     the oid that owns a name (enforces unique names)
    s counter <name>                                     the oid allocator, and the position of the catalog log
    s cataloglog <slot>                                  the changes of one commit (`sharing.journal`)
    s cluster settings                                   the settings of ALTER SYSTEM, and the cluster's role
    s login key                                          the secret that hides which roles exist (`passwords`)
    s sequence <storage id>                              a sequence's position
    s statistics <database> <table>                      a table's statistics (`statistics`)
    s dropped <storage id>                               a marker that schedules unused rows for deletion (`purge`)

Descriptors are msgpack maps keyed by field name, so older rows still decode after a field with a default is added.

The version mark is one byte that names the oldest supported cluster version that reads the row correctly.
Earlier releases reject the row, and therefore any backup that contains it.
Rows written by 0.4.0 or earlier may have no mark.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

import msgspec

from shardforge.encoding.keys import meta_key
from shardforge.errors import StorageError
from shardforge.sql.catalog.descriptors import (
    Database,
    Role,
    Table,
)
from shardforge.sql.catalog.kinds import BY_STRUCT, Descriptor
from shardforge.sql.catalog.roles import has_trigger_switch, with_legacy_superuser, without_trigger_switch
from shardforge.sql.catalog.sharing.declarations import checked_version
from shardforge.versions import NEWEST, ClusterVersion

_TAGS: Final = {struct: kind.tag for struct, kind in BY_STRUCT.items() if kind.tag}
_MARKS: Final = {version: bytes([ord("0") + version]) for version in range(4, NEWEST + 1)}
_encoder = msgspec.msgpack.Encoder()
_DECODERS: Final[dict[bytes, msgspec.msgpack.Decoder[Any]]] = {
    tag: msgspec.msgpack.Decoder(kind) for kind, tag in _TAGS.items()
}

CATALOG_PREFIX: Final = meta_key("catalog")
NAME_PREFIX: Final = meta_key("catalogname")
_TEXT_END: Final = b"\x00\x00"
DROPPED_PREFIX: Final = meta_key("dropped")
SEQUENCE_PREFIX: Final = meta_key("sequence")
OID_COUNTER: Final = meta_key("counter", "oid")
LOGIN_KEY: Final = meta_key("login", "key")
SETTINGS_KEY: Final = meta_key("cluster", "settings")


def kind_prefix(kind: str) -> bytes:
    """The key prefix of all descriptors of a kind."""
    return meta_key("catalog", kind)


def descriptor_key(kind: str, database_id: int, oid: int) -> bytes:
    """The key of an object's descriptor."""
    return meta_key("catalog", kind, database_id, oid)


def name_key(name_class: str, database_id: int, schema_id: int, name: str) -> bytes:
    """The key of the row that keeps a name unique. Its value is the oid that owns the name."""
    return meta_key("catalogname", name_class, database_id, schema_id, name)


class NameOf(NamedTuple):
    """The decoded fields of a `name_key`."""

    kind: str
    database: int
    schema: int
    name: str


def name_of(key: bytes) -> NameOf:
    """Decode a `name_key`. Used only to report which definitions are lost."""
    kind_end = key.index(_TEXT_END, len(NAME_PREFIX))
    database = kind_end + len(_TEXT_END) + 1
    schema = database + 9
    name = key[schema + 9 : -len(_TEXT_END)].replace(b"\x00\xff", b"\x00")
    kind = key[len(NAME_PREFIX) + 1 : kind_end]
    return NameOf(kind.decode(), _int_of(key, database), _int_of(key, schema), name.decode(errors="replace"))


def _int_of(key: bytes, at: int) -> int:
    return int.from_bytes(key[at : at + 8]) - (1 << 63)


def sequence_key(storage_id: int) -> bytes:
    """The key of a sequence's position."""
    return meta_key("sequence", storage_id)


def dropped_key(storage_id: int) -> bytes:
    """The key of the marker that schedules stored rows for removal."""
    return meta_key("dropped", storage_id)


class Position(msgspec.Struct, frozen=True, array_like=True):
    """A sequence's reserved position. If `called` is set, `last` may already have been handed out."""

    last: int
    called: bool
    set_by: tuple[tuple[int, int], ...] = ()
    """The ids of the latest setval calls, by which the next controller recognizes a retry. Release 0.6.0 ignores it."""


class Dropped(msgspec.Struct, frozen=True, array_like=True):
    """Marks for removal the rows of a dropped, truncated or rewritten table, or the entries of dropped indexes."""

    table: Table
    """The table's old descriptor, from which its keys are derived."""
    indexes: tuple[int, ...] = ()
    """The `Index.number` of each index to remove. Empty means all indexes and the rows."""


_position = msgspec.msgpack.Decoder(Position)
_dropped = msgspec.msgpack.Decoder(Dropped)


def encode(value: Position | int) -> bytes:
    """Encode a sequence position or a counter."""
    if isinstance(value, Position) and not value.set_by:  # the form of release 0.6.0
        return _encoder.encode((value.last, value.called))
    return _encoder.encode(value)


def decode_position(data: bytes) -> Position:
    """Decode a sequence position."""
    return _position.decode(data)


def encode_dropped(marker: Dropped, version: ClusterVersion) -> bytes:
    """Encode a `Dropped` marker, with the same cluster version check as `encode_row`.

    The marker contains a table descriptor, and may commit before the table's own catalog row does.
    """
    checked_version(marker.table, version)
    return _encoder.encode(marker)


def decode_dropped(data: bytes) -> Dropped:
    """Decode a marker."""
    return _dropped.decode(data)


def decode_int(data: bytes) -> int:
    """Decode a counter or an oid."""
    value = msgspec.msgpack.decode(data)
    assert isinstance(value, int), "a counter holds an integer"
    return value


def encode_row(database_id: int, descriptor: Descriptor, version: ClusterVersion) -> bytes:
    """Encode a descriptor. `database_id` is 0 for databases and roles.

    `version` is the cluster version, or NEWEST for a descriptor that is already stored. Raises: 55000 if a field
    requires a later version.
    """
    mark = _MARKS[checked_version(descriptor, version)]
    return mark + _TAGS[type(descriptor)] + database_id.to_bytes(4, "big") + _encoder.encode(descriptor)


def decode_row(data: bytes) -> tuple[int, Descriptor]:
    """Decode a row into (database id, descriptor). Raises StorageError if the bytes are not a valid row."""
    mark = data[:1] if data[:1] in _MARKS.values() else b""
    data = data[len(mark) :]
    try:
        found: Descriptor = _DECODERS[data[:1]].decode(data[5:])
    except (KeyError, msgspec.DecodeError) as failure:
        raise StorageError(f"a catalog row cannot be read: {failure}", "XX001") from failure
    if isinstance(found, Role | Database) and mark < _MARKS[ClusterVersion.V0_7] and has_trigger_switch(found):
        found = without_trigger_switch(found)
    return int.from_bytes(data[1:5], "big"), with_legacy_superuser(found) if isinstance(found, Role) else found
