"""Defines the key format of *claims*: locks whose keys carry a value that the transaction has added (`txn.claims`).

Other transactions cannot read an uncommitted row, but they can list these locks, and so detect that a value of their
own conflicts with it. Claims that may conflict with each other share a key prefix, called their *guard*:

    <guard> 0x00 <value> <transaction:8> <number:8> <length of the guard:4> "claim"

Such a key is only locked, never written, and is unique to one claim. A row's key may happen to have the same suffix,
but it is never listed as a claim, because no guard is a prefix of it.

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
    """Return the key of a new claim. The transaction must use each `number` only once."""
    return guard + b"\x00" + value + _TAIL.pack(txn, number, len(guard), _MARK)


def is_claim(key: bytes) -> bool:
    """Whether a key has the form of a claim."""
    return len(key) > _TAIL.size and key.endswith(_MARK)


def _guard_of(key: bytes) -> bytes:
    return key[: _TAIL.unpack(key[-_TAIL.size :])[2]]


def claimed_value(key: bytes) -> bytes:
    """Return the value that a claim exposes."""
    return key[len(_guard_of(key)) + 1 : -_TAIL.size]


class ClaimIndex:
    """The claims among one transaction's locks, indexed by guard."""

    def __init__(self) -> None:
        self.count = 0
        self._keys: dict[bytes, dict[bytes, None]] = {}

    def add(self, key: bytes) -> None:
        """Add a claim, unless it is already present."""
        keys = self._keys.setdefault(_guard_of(key), {})
        self.count += key not in keys
        keys[key] = None

    def discard(self, key: bytes) -> None:
        """Remove a released lock, if it is a claim."""
        if is_claim(key) and key in self._keys.get(guard := _guard_of(key), ()):
            self.count -= 1
            del self._keys[guard][key]
            if not self._keys[guard]:
                del self._keys[guard]

    def under(self, guard: bytes) -> list[bytes]:
        """Return the claims under a guard, oldest first."""
        return list(self._keys.get(guard, ()))
