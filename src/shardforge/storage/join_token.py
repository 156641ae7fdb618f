"""Persists the token that identifies a node's request to join a cluster, so that a restart can repeat the request.

A cluster assigns each node id once, and repeats the assignment only for the same token. Without this file, a node with
a configured id could never join if a crash or a full disk lost its token just after it was admitted. The file is no
longer needed once the node has written its identity files.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final

from shardforge.storage.files import Files, failure, make_durable_folder, write_whole
from shardforge.storage.layout import check_free

_FILE: Final = "cluster/join.token"


def load_or_store_token(files: Files, path: Path, new: str, address: str) -> str:
    """Return the token stored by an earlier start at this address, or store and return `new`. Raises StorageError."""
    try:
        check_free(files, path)
        with suppress(FileNotFoundError):
            token, _, stored_address = files.read(path / _FILE).decode(errors="replace").partition(" ")
            if stored_address == address:  # a copy of the directory at another address is a different node
                return token
        for folder in (path, (path / _FILE).parent):
            make_durable_folder(files, folder)
        write_whole(files, path / _FILE, f"{new} {address}".encode())
    except OSError as error:
        raise failure(error, f'use data directory "{path}"') from error
    return new


def remove_token(files: Files, path: Path) -> None:
    """Remove the token, if there is one."""
    with suppress(OSError):  # a directory with an identity never reads it
        files.remove(path / _FILE)
