"""The keys of claims. A claim is a lock by which a transaction shows others a value that it has added (`txn.claims`).

    <guard> 0x00 <value> <transaction:8> <number:8> <length of the guard:4> "claim"

Nobody writes such a key, and no two claims have the same one. A row's key may end alike. It is never listed as a claim,
because no guard is a prefix of it.
PURE.
"""

from __future__ import annotations

import struct
from typing import Final

from shardforge.ids import TxnId

ANY_VALUE: Final = b""
"""The value of a wildcard claim, which conflicts with every value under its guard."""
_MARK: Final = b"claim"
_TAIL: Final = struct.Struct(">QQI5s")


def claim_key(guard: bytes, value: bytes, txn: TxnId, number: int) -> bytes:
    """The key of a new claim. The transaction uses each number once."""
    return guard + b"\x00" + value + _TAIL.pack(txn, number, len(guard), _MARK)


def is_claim(key: bytes) -> bool:
    """Whether a key has the form of a claim."""
    return len(key) > _TAIL.size and key.endswith(_MARK)


def _guard_of(key: bytes) -> bytes:
    return key[: _TAIL.unpack(key[-_TAIL.size :])[2]]


def claimed_value(key: bytes) -> bytes:
    """The value that a claim shows."""
    return key[len(_guard_of(key)) + 1 : -_TAIL.size]


class ClaimIndex:
    """The claims among one transaction's locks, by their guards."""

    def __init__(self) -> None:
        self.count = 0
        self._keys: dict[bytes, dict[bytes, None]] = {}

    def add(self, key: bytes) -> None:
        """Note a claim, unless it is known."""
        keys = self._keys.setdefault(_guard_of(key), {})
        self.count += key not in keys
        keys[key] = None

    def discard(self, key: bytes) -> None:
        """Forget a lock that was given back, if it is a claim."""
        if is_claim(key) and key in self._keys.get(guard := _guard_of(key), ()):
            self.count -= 1
            del self._keys[guard][key]
            if not self._keys[guard]:
                del self._keys[guard]

    def under(self, guard: bytes) -> list[bytes]:
        """The claims under a guard, the oldest first."""
        return list(self._keys.get(guard, ()))
