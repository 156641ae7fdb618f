"""Finds the garbage versions of a sorted sequence of keys, with one iterator instead of a scan per key. PURE.

A version is garbage if no reader at or after the *horizon* timestamp needs it. An ordinary iterator *gives up* (stops
early) after skipping many of the engine's own tombstones. The key is then read again with a *thorough* iterator, which
never gives up.

Invariant: a row's deletion is never returned without all the older versions that it hides. Removing it alone would
resurrect the row.
"""

from __future__ import annotations

from typing import Final, final

from shardforge.storage import mvcc
from shardforge.storage.engine import Engine, Outline, Walk

_VERSIONS_END: Final = b"w"


@final
class GarbageWalk:
    """Searches the engine's current state, without reading values. Nothing may be written until it is closed."""

    def __init__(self, engine: Engine, horizon: int) -> None:
        self._engine = engine
        self._horizon = horizon
        self._seen = mvcc.newest_suffix(horizon)
        self._walk = engine.walk(_VERSIONS_END)
        self._next_key: bytes | None = None
        """The first engine key after the previous key's versions, if known."""

    def garbage_of(self, key: bytes) -> list[bytes]:
        """Return the engine keys that `mvcc.garbage` would find for `key`, which must follow all earlier keys."""
        engine = self._engine
        if engine.has_large_values:  # an iterator may then be unbounded, and step over all following tombstones
            return mvcc.garbage(Outline(engine), key, key + b"\x00", self._horizon).keys
        start, end = b"v" + key + self._seen, b"v" + key + mvcc.AFTER_OLDEST
        # A bounded iterator never gives up, so it would also step over all tombstones after this key.
        found = self._versions(self._walk, start, end) if self._walk.bound is None else None
        if found is None:
            thorough = engine.walk(end, thorough=True)
            try:
                found = self._versions(thorough, start, end)
            finally:
                thorough.close()
                self._next_key = None
        assert found is not None, "a thorough walk never gives up"
        return found[1:] if found and mvcc.is_row(found[0]) else found

    def _versions(self, walk: Walk, start: bytes, end: bytes) -> list[bytes] | None:
        """Return the keys in a span, or None if the iterator gives up. A key adjacent to the last one needs no seek."""
        current = self._next_key
        if current is None or current < start:
            walk.seek(start, end, False)
            current = walk.key()
        found: list[bytes] = []
        while current is not None and current < end:
            found.append(current)
            walk.next()
            current = walk.key()
        self._next_key = current
        return None if current is None and walk.gave_up() else found

    def close(self) -> None:
        """Release the iterator."""
        self._walk.close()
