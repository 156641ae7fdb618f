"""Attributes keys to the objects that they belong to, for size reporting. `keys` describes the key layout. PURE.

An *account* is the unit of attribution: one index of one table, one kind of descriptor in one database, or all data
with a shard key. The last is a single account because the table number in such a key cannot be located without the
shard key's types.
"""

from __future__ import annotations

from typing import Final

from shardforge.encoding.keys import meta_key

NOBODY: Final = b""
COLOCATED: Final = b"g"
_HASH: Final = 0x68
_RANGE: Final = 0x72
_COLOCATED: Final = 0x67
_CATALOG: Final = meta_key("catalog")
_BEFORE_DATABASE: Final = b"\x00\x00\x01"
"""The terminator of the kind's name, and the tag of the integer that follows."""


def account_of(key: bytes, at: int = 0) -> bytes:
    """The account of the key that starts at offset `at`. An index prefix or a catalog prefix also works."""
    if len(key) <= at:
        return NOBODY
    kind = key[at]
    if kind == _HASH:
        return key[at + 3 : at + 11]
    if kind == _RANGE:
        return key[at + 1 : at + 9]
    if kind == _COLOCATED:
        return COLOCATED
    if key[at : at + len(_CATALOG)] != _CATALOG:
        return NOBODY
    end = key.find(_BEFORE_DATABASE, at + len(_CATALOG))
    return NOBODY if end < 0 else key[at : end + len(_BEFORE_DATABASE) + 8]


def is_one_account(low: bytes, high: bytes) -> bool:
    """Whether all keys from `low` to `high` are guaranteed to have the same account."""
    kind = low[:1]
    if kind != high[:1] or account_of(low) != account_of(high):
        return False
    if kind == b"h":
        return low[:3] == high[:3]  # other tables lie between two buckets
    return kind != b"s" or account_of(low) != NOBODY or high < _CATALOG or low > _CATALOG
