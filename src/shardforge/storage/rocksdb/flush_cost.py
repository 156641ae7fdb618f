"""What an early flush costs in processor time. It is weighed against the time that scans lose without it. PURE."""

from __future__ import annotations

from typing import Final

FLUSH_SECONDS_MIN: Final = 0.02
REMOVED_KEYS_MIN: Final = 500
"""Fewer removed keys in the memtable are not what slows a scan down."""
_ENTRY_SECONDS: Final = 2e-6
_BYTE_SECONDS: Final = 2e-9
"""Every fourth flush leads to a compaction of the first level. This is one flush's share of that, for each byte."""
_FIRST_LEVEL_BYTES: Final = 256 << 20


def flush_seconds(entries: int, file_bytes: int) -> float:
    """Estimate the cost of flushing a memtable with so many entries, in an engine with so many bytes of files."""
    return FLUSH_SECONDS_MIN + entries * _ENTRY_SECONDS + min(file_bytes, _FIRST_LEVEL_BYTES) * _BYTE_SECONDS
