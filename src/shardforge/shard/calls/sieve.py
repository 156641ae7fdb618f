"""A remote filter that also knows where the keys of its table lie."""

from __future__ import annotations

from collections.abc import Callable

from shardforge.storage.version_scan import Onward


class Sieve:
    """Tells whether a row is to be sent, as any filter does. A scan seeks past the keys of other tables by `onward`."""

    def __init__(self, passes: Callable[[bytes, bytes], bool], onward: Onward) -> None:
        self._passes = passes
        self.onward = onward

    def __call__(self, key: bytes, value: bytes) -> bool:
        """Whether the row with this key and value is to be sent."""
        return self._passes(key, value)
