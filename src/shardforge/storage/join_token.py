"""The token of a request to join, kept until the data directory has its identity.

A cluster gives an id once, and again only for the same token. So a node with a configured id could never join if it
lost its token in a crash, or by a full disk, just after its admission.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final

from shardforge.storage.files import Files, failure, make_durable_folder, write_whole
from shardforge.storage.layout import check_free

_FILE: Final = "cluster/join.token"


def kept_token(files: Files, path: Path, new: str, address: str) -> str:
    """The token that an earlier start at this address has made, or else the new one. Raises StorageError."""
    try:
        check_free(files, path)
        with suppress(FileNotFoundError):
            token, _, kept_address = files.read(path / _FILE).decode(errors="replace").partition(" ")
            if kept_address == address:  # a copy of the directory elsewhere is another node
                return token
        for folder in (path, (path / _FILE).parent):
            make_durable_folder(files, folder)
        write_whole(files, path / _FILE, f"{new} {address}".encode())
    except OSError as error:
        raise failure(error, f'use data directory "{path}"') from error
    return new


def forget_token(files: Files, path: Path) -> None:
    """Remove the token, if there is one."""
    with suppress(OSError):  # a directory with an identity never asks for it
        files.remove(path / _FILE)
