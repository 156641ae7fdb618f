"""Room for open files: clients' connections and RocksDB's files share the process's descriptors."""

from __future__ import annotations

import resource

_FILES_MAX = 1 << 20
"""The limit that is asked for where the system names none."""


def allow_many_files() -> int:
    """Raise the process's own limit of open files as far as the system lets it; returns the limit in force."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = _FILES_MAX if hard == resource.RLIM_INFINITY else hard
    while soft != resource.RLIM_INFINITY and wanted > soft:
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
        except ValueError, OSError:  # macOS has a limit of its own below the hard one
            wanted //= 2
        else:
            return wanted
    return soft
