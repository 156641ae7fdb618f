"""Implements COPY to and from files on the node that runs the statement."""

from __future__ import annotations

from collections.abc import Callable
from errno import ENOSPC
from pathlib import Path
from typing import IO, Any, Final

from shardforge.errors import QueryError, unsupported
from shardforge.scheduler.yielding import on_thread
from shardforge.sql.catalog.privileges import Access
from shardforge.sql.session.results.outcome import CopyIn, CopyOut, Outcome
from shardforge.storage.private_files import open_private

PIECE: Final = 1 << 18
"""The number of bytes per read."""
_READERS, _WRITERS, _EXECUTERS = 4569, 4570, 4571
"""The oids of the roles whose members may use the server's files and programs."""
_STATES: Final = {FileNotFoundError: "58P01", PermissionError: "42501", IsADirectoryError: "42809"}


def check(access: Access | None, *, program: bool, reads: bool) -> None:
    """Raise 42501 unless the user may use the server's files or programs. A program then raises 0A000 anyway."""
    if program:
        role, name, what = _EXECUTERS, "pg_execute_server_program", "to or from an external program"
    elif reads:
        role, name, what = _READERS, "pg_read_server_files", "from a file"
    else:
        role, name, what = _WRITERS, "pg_write_server_files", "to a file"
    if access is not None and role not in access.roles:
        message = f"must be superuser or have privileges of the {name} role to COPY {what}"
        hint = "Anyone can COPY to stdout or from stdin. psql's \\copy command also works for anyone."
        raise QueryError(message, "42501", hint=hint)
    if program:
        raise unsupported("COPY with a program of the server", hint="Use STDIN or STDOUT, or psql's \\copy.")


def opened_to_read(path: str) -> IO[bytes]:
    """Open the file of a COPY FROM. Raises: 58P01, 42501, 42809."""
    if Path(path).is_dir():
        raise QueryError(f'"{path}" is a directory', "42809")
    return _opened(path, "reading", "COPY FROM", "read", lambda: Path(path).open("rb"))


def opened_to_write(path: str) -> IO[bytes]:
    """Open and truncate the file of a COPY TO. Raises: 42602, 58P01, 42501, 42809."""
    if not Path(path).is_absolute():
        raise QueryError("relative path not allowed for COPY to file", "42602")
    return _opened(path, "writing", "COPY TO", "write", lambda: open(path, "wb", opener=open_private))


def _opened(path: str, purpose: str, command: str, verb: str, opening: Callable[[], IO[bytes]]) -> IO[bytes]:
    try:
        return on_thread(opening)
    except OSError as error:
        message = f'could not open file "{path}" for {purpose}: {error.strerror}'
        hint = (
            f"{command} instructs the PostgreSQL server process to {verb} a file. "
            "You may want a client-side facility such as psql's \\copy."
        )
        raise QueryError(message, _STATES.get(type(error), "58030"), hint=hint) from None


async def load(copy: CopyIn, file: IO[bytes]) -> Outcome:
    """Feed a file to a COPY FROM, and close both."""
    try:
        with file:
            while piece := _file_call("could not read from COPY file", file.read, PIECE):
                await copy.feed(piece)
        return Outcome(await copy.finish())
    finally:
        await copy.close()


async def unload(copy: CopyOut, file: IO[bytes]) -> Outcome:
    """Write the stream of a COPY TO into a file, and close the file."""
    with file:
        async for piece in copy.pieces():
            _file_call("could not write to COPY file", file.writelines, piece if isinstance(piece, list) else [piece])
        _file_call("could not write to COPY file", file.flush)
    return Outcome(copy.tag())


def _file_call[T](failure: str, function: Callable[..., T], *args: Any) -> T:
    """Run a file operation on a thread, and convert an OSError to an error whose message starts with `failure`."""
    try:
        return on_thread(function, *args)
    except OSError as error:
        raise QueryError(f"{failure}: {error.strerror}", "53100" if error.errno == ENOSPC else "58030") from None
