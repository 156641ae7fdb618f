"""Manages the private folder that holds the Unix socket of the in-process grpcio server.

grpcio cannot adopt an accepted connection, so `gateway` forwards connections to an address that grpcio listens on. If
that address were a loopback port or an abstract socket, other users of the machine could connect to it directly, bypass
the memory limit for unauthenticated connections, and fill the process's memory. So it is a socket file in a folder that
only the node's user can enter.

All functions block, except `Alias.detach` and `Alias.close`.
"""

from __future__ import annotations

import os
import shutil
import socket
import sys
import tempfile
from pathlib import Path
from typing import Final

from shardforge import unpatched

PREFIX: Final = "shardforge-grpc-"
SOCKET: Final = "s"
SHARED_PARENTS: Final = ("/tmp", "/dev/shm")
"""The fallbacks after TMPDIR. A container with a read-only root can still write to the second one."""
CONNECT_SECONDS: Final = 5.0


def make_folder() -> Path:
    """Create a folder in the first parent directory that can hold a socket. Raises OSError."""
    problems = []
    for parent in filter(None, (os.environ.get("TMPDIR"), *SHARED_PARENTS)):
        try:
            return _make_in(Path(parent).absolute())
        except OSError as error:
            problems.append(f"{parent}: {error.strerror or error}")
    raise OSError(f"set TMPDIR to a writable directory with a short path ({'; '.join(problems)})")


def _make_in(parent: Path) -> Path:
    _remove_abandoned(parent)
    folder = Path(tempfile.mkdtemp(prefix=PREFIX, dir=parent))  # mode 0700
    try:
        with unpatched.Socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
            probe.bind(str(folder / "p"))  # fails if the path exceeds a socket's limit of about 100 bytes
        (folder / "p").unlink()
    except OSError:
        remove_folder(folder)
        raise
    return folder


def _remove_abandoned(parent: Path) -> None:
    """Remove the folders of killed nodes."""
    for folder in parent.glob(f"{PREFIX}*"):
        try:
            connect(folder).close()
        except ConnectionRefusedError:
            remove_folder(folder)
        except OSError:
            continue  # another user's, or one whose server is about to listen


def connect(folder: Path) -> socket.socket:
    """Connect to the server in a folder. Raises OSError."""
    if folder.lstat().st_uid != os.geteuid():  # another user has recreated it, and would receive the passwords
        raise PermissionError(f"{folder} belongs to another user")
    sock = unpatched.Socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        sock.settimeout(CONNECT_SECONDS)
        sock.connect(str(folder / SOCKET))
    except OSError:
        sock.close()
        raise
    return sock


class Alias:
    """The path under which grpcio sees the socket in a folder.

    When grpcio stops, it unlinks its socket on the event loop, which would be blocking file I/O. So on Linux the path
    goes through a descriptor in /proc, and `detach` disconnects it from the folder before grpcio stops.
    """

    def __init__(self, folder: Path) -> None:
        has_proc = sys.platform == "linux" and hasattr(os, "O_PATH")
        self._descriptor = os.open(folder, os.O_PATH) if has_proc else None
        self.path = str(folder / SOCKET) if self._descriptor is None else f"/proc/self/fd/{self._descriptor}/{SOCKET}"

    def detach(self) -> None:
        """Make the path invalid. The descriptor stays open, so that no other folder gets its number."""
        if self._descriptor is not None:
            with Path(os.devnull).open("rb") as nothing:
                os.dup2(nothing.fileno(), self._descriptor, inheritable=False)

    def close(self) -> None:
        """Release the descriptor."""
        if self._descriptor is not None:
            os.close(self._descriptor)


def remove_folder(folder: Path) -> None:
    """Remove a folder if it still exists."""
    shutil.rmtree(folder, ignore_errors=True)
