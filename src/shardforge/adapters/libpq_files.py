"""Makes in-memory copies of the files that libpq reads for a connection: passwords, certificates and keys.

psycopg holds the GIL while libpq opens them, so a hung file system would block the event loop from any thread.

Source: PostgreSQL's manual, "Parameter Key Words" and "SSL Client File Usage".
"""

from __future__ import annotations

import os
import stat
import sys
from pathlib import Path
from typing import IO, Final

from shardforge.storage.private_files import create_in_memory

_FILES: Final = {
    "passfile": ("PGPASSFILE", "~/.pgpass"),
    "sslcert": ("PGSSLCERT", "~/.postgresql/postgresql.crt"),
    "sslkey": ("PGSSLKEY", "~/.postgresql/postgresql.key"),
    "sslrootcert": ("PGSSLROOTCERT", "~/.postgresql/root.crt"),
    "sslcrl": ("PGSSLCRL", "~/.postgresql/root.crl"),
}
"""Each parameter with its environment variable and its default."""
FILE_BYTES_MAX: Final = 64 << 20


class LibpqFiles:
    """The file copies for one connection attempt. The constructor blocks."""

    def __init__(self, parameters: dict[str, str]) -> None:
        self.parameters: dict[str, str] = {}
        """The connection parameters that point to the copies."""
        self._originals: dict[str, str] = {}
        self._copies: list[IO[bytes]] = []
        for name, path in _paths(parameters).items():
            if substitute := self._substitute_path(name, path):
                self.parameters[name], self._originals[substitute] = substitute, path

    def _substitute_path(self, name: str, path: str) -> str:
        """Return the path of a copy to give to libpq, or "" if libpq should use the original.

        Using the original is safe then, because it was just accessed without hanging.
        """
        try:
            with Path(path).open("rb") as file:
                status, content = os.fstat(file.fileno()), file.read(FILE_BYTES_MAX)
        except FileNotFoundError, NotADirectoryError:
            return f"{os.devnull}/{name}"
        except OSError:  # libpq decides whether it needs the file
            return ""
        if len(content) == FILE_BYTES_MAX or not stat.S_ISREG(status.st_mode) or sys.platform != "linux":
            return ""
        copy = os.fdopen(create_in_memory(name), "wb")
        self._copies.append(copy)
        copy.write(content)
        copy.flush()
        # libpq rejects secrets that others can read, but allows group read access to a key that root owns.
        is_shared_key = name == "sslkey" and status.st_uid == 0
        os.fchmod(copy.fileno(), stat.S_IRUSR | status.st_mode & (0o037 if is_shared_key else 0o077))
        return f"/proc/self/fd/{copy.fileno()}"

    def with_original_paths(self, message: str) -> str:
        """Replace the paths of the copies in a libpq message with the original paths."""
        for substitute, path in self._originals.items():
            message = message.replace(f'"{substitute}"', f'"{path}"')
        return message

    def close(self) -> None:
        """Free the copies."""
        for copy in self._copies:
            copy.close()


def _paths(parameters: dict[str, str]) -> dict[str, str]:
    """Return the paths that libpq would use. A service file can override the defaults, so those are then omitted."""
    has_service = parameters.get("service") or os.environ.get("PGSERVICE")
    has_crl_folder = parameters.get("sslcrldir") or os.environ.get("PGSSLCRLDIR")
    found = {}
    for name, (variable, default) in _FILES.items():
        path = parameters.get(name, "" if has_service else os.environ.get(variable, ""))
        if not (path or has_service or (name == "sslcrl" and has_crl_folder)):
            path = os.path.expanduser(default)  # noqa: PTH111 - Path raises an error for a user without a home
        is_keyword = (name, path) == ("sslrootcert", "system") or (name == "sslkey" and ":" in path)  # an engine key
        if path and not is_keyword:
            found[name] = path
    return found
