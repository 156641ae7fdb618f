"""Encodes the keys of tables with a shard key, in compiled code. `keys` describes the format. PURE.

Such a key starts with a prefix made of the shard key's hash, its value, and the table and index numbers. Rows of
different tables with the same shard key are therefore adjacent (*colocated*). The other columns follow the prefix.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from shardforge.encoding.keys import KeyEncoder, colocated_prefix


class ColocatedKeys:
    """Encodes the entries of an index whose keys begin with the shard key."""

    def __init__(
        self, shard_oids: list[int], table_id: int, index_id: int, rest: list[int], encode: KeyEncoder
    ) -> None:
        """`rest` holds the positions of the values that follow the prefix, which are passed to `encode`."""
        self._oids = shard_oids
        self._table_id = table_id
        self._index_id = index_id
        self._rest = rest
        self._encode = encode
        self._last: tuple[object, bytes] = None, b""
        """The last single-integer shard key and its prefix, cached because a transaction usually uses only one."""

    def key(self, values: Sequence[Any], shard: Sequence[Any]) -> bytes:
        """Return the key of one index entry, given its column values and the values of its shard key."""
        only = shard[0]
        is_integer = len(self._oids) == 1 and type(only) is int  # equal values of other types may differ in keys
        last, prefix = self._last
        if not is_integer or only != last:
            prefix = colocated_prefix(shard, self._oids, self._table_id, self._index_id)
            if is_integer:
                self._last = only, prefix
        return prefix + self._encode([values[position] for position in self._rest])
