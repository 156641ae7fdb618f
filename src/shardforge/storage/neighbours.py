"""Reads the versions or intents of many adjacent keys by stepping one iterator, instead of seeking to each. PURE.

Large transactions read this way. The functions stop early at a large value or a long run of engine tombstones, and
their callers then fall back to seeks. `mvcc` defines the key format, for versions and for intents (uncommitted writes).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from shardforge.storage import mvcc
from shardforge.storage.engine import Engine, Pair
from shardforge.storage.rocksdb.large_values import is_stub

STEPS_BEFORE_SEEK: Final = 4
"""A seek costs as much as this many steps."""


def newest_rows(engine: Engine, keys: Sequence[bytes], size: int) -> list[tuple[int, bytes]]:
    """Return the timestamp and value of each key's newest version. The result may cover only the first few `keys`.

    Stops after `size` bytes, and before a key without a row, a large value, or a long run of engine tombstones.
    """
    values: list[bytes] = []
    return list(zip(_newest(engine, keys, values, size), values, strict=True))


def newest_times(engine: Engine, keys: Sequence[bytes]) -> list[int] | None:
    """Return each key's newest timestamp, or None if a key has no row or there are too many engine tombstones."""
    found = _newest(engine, keys, None, 1)
    return found if len(found) == len(keys) else None


def _newest(engine: Engine, keys: Sequence[bytes], values: list[bytes] | None, size: int) -> list[int]:
    """Return the newest timestamps of as many leading `keys` as possible, and append their values to `values`."""
    end = mvcc.history_span(b"", max(keys) + b"\x00")[1]
    walk = engine.walk(end)
    current_key, current_value, step = walk.key, walk.value, walk.next
    found: list[int] = []
    here: bytes | None = None
    try:
        for key in keys:
            prefix, steps = b"v" + key, 0
            while here is not None and here < prefix and steps < STEPS_BEFORE_SEEK:
                step()
                here, steps = current_key(), steps + 1
            if here is None or not steps or here < prefix:  # only a step from a smaller key finds the newest version
                walk.seek(prefix, end, False)
                here = current_key()
            if here is None or here[:-8] != prefix or not mvcc.is_row(here) or size <= 0:
                break
            if values is not None:
                value: bytes = current_value()
                if is_stub(value):
                    break
                values.append(value)
                size -= len(value)
            found.append(mvcc.time_of(here, b""))
        return found
    finally:
        walk.close()


def first_times(engine: Engine, start: bytes, end: bytes, count: int) -> dict[bytes, int]:
    """Return the keys of the first `count` versions in a span, each with its newest timestamp.

    Stops before a long run of engine tombstones, and never yields.
    """
    low, high = mvcc.history_span(start, end)
    walk = engine.walk(high)
    found: dict[bytes, int] = {}
    try:
        walk.seek(low, high, False)
        for _ in range(count):
            current: bytes | None = walk.key()
            if current is None or current >= high:
                break
            found.setdefault(mvcc.key_of(current), mvcc.time_of(current, b""))
            walk.next()
        return found
    finally:
        walk.close()


def first_intents(engine: Engine, start: bytes, end: bytes, count: int, size: int) -> tuple[list[Pair], bytes]:
    """Return the first intents in a span with their user keys, and the bound up to which the result is complete.

    Stops after `count` intents or `size` bytes, and before a large value or a long run of engine tombstones. Never
    yields.
    """
    high = b"i" + end
    walk = engine.walk(high)
    current_key, current_value, step = walk.key, walk.value, walk.next
    found: list[Pair] = []
    try:
        walk.seek(b"i" + start, high, False)
        while len(found) < count and size > 0:
            current: bytes | None = current_key()
            if current is None and walk.gave_up():
                break
            if current is None or current >= high:
                return found, end
            data: bytes = current_value()
            if is_stub(data):
                break
            found.append((current[1:], data))
            size -= len(data)
            step()
        return found, found[-1][0] + b"\x00" if found else start
    finally:
        walk.close()
