"""Raises the limit on open files, which client connections and RocksDB's files share."""

from __future__ import annotations

import resource

_FILES_MAX = 1 << 20
"""The limit to request if the hard limit is infinite."""


def raise_open_file_limit() -> int:
    """Raise the process's soft limit on open files as far as possible, and return the resulting limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    target = _FILES_MAX if hard == resource.RLIM_INFINITY else hard
    while soft != resource.RLIM_INFINITY and target > soft:
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (target, hard))
        except ValueError, OSError:  # macOS has another limit below the hard limit
            target //= 2
        else:
            return target
    return soft
