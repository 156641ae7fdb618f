"""Estimates the CPU cost of an early flush, to compare it with the time that scans lose on tombstones. PURE."""

from __future__ import annotations

from typing import Final

FLUSH_SECONDS_MIN: Final = 0.02
REMOVED_KEYS_MIN: Final = 500
"""Fewer tombstones than this in the memtable cannot be the cause of a slow scan."""
_ENTRY_SECONDS: Final = 2e-6
_BYTE_SECONDS: Final = 2e-9
"""Every fourth flush triggers a compaction of the first level. This is one flush's share of that cost, per byte."""
_FIRST_LEVEL_BYTES: Final = 256 << 20


def flush_seconds(entries: int, file_bytes: int) -> float:
    """Estimate the seconds needed to flush a memtable of `entries` entries, in an engine with `file_bytes` of files."""
    return FLUSH_SECONDS_MIN + entries * _ENTRY_SECONDS + min(file_bytes, _FIRST_LEVEL_BYTES) * _BYTE_SECONDS
