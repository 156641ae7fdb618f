"""Attributes keys to the objects that they belong to, for size reporting. `keys` describes the key layout. PURE.

An *account* is a byte string, taken from a key, under which the key's size is counted. There is one account for:

- Each index of a table without an explicit shard key. The account is the table number and the index number.
- Each kind of catalog descriptor in each database. The account is the key's prefix through the database id.
- All tables with an explicit shard key together (`COLOCATED`). In their keys the table number follows the shard key, so
  it cannot be located without knowing the shard key's types.

All other keys have the account `NOBODY`.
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
"""The bytes before the database id in a catalog key, `s catalog <descriptor kind> <database id> <oid>`.

They are the terminator of the descriptor kind's name, followed by the tag that starts an integer.
"""


def account_of(key: bytes, at: int = 0) -> bytes:
    """Return the account of the key that starts at offset `at`.

    The key may be just a prefix, provided that it includes the index number or, for a catalog key, the database id.
    """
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
    """Whether all keys from `low` to `high` are guaranteed to have the same account.

    If so, the caller can count the size of the whole range without reading its keys.
    """
    kind = low[:1]
    if kind != high[:1] or account_of(low) != account_of(high):
        return False
    if kind == b"h":
        return low[:3] == high[:3]  # other tables lie between two hash buckets
    # Two system keys (`s`) that belong to NOBODY may have the catalog's keys between them.
    return kind != b"s" or account_of(low) != NOBODY or high < _CATALOG or low > _CATALOG
