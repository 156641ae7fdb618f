"""Implements the file operations for a backup destination that is a folder.

The folder may also contain files of other users and programs. All functions block.
"""

from __future__ import annotations

import errno
import os
import re
import secrets
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from shardforge.backup.layout import HEADER, is_backup_object, level_of
from shardforge.storage.files import sync_whole
from shardforge.storage.private_files import create_file, create_folder

_STAGED: Final = re.compile(r"(.*)#\d+")
"""Matches the temporary name of a file that is being written."""
_NO_LINK_ERRNOS: Final = (errno.EPERM, errno.ENOSYS, errno.ENOTSUP, errno.EOPNOTSUPP)


def write(root: Path, name: str, data: bytes, publish: Callable[[Path, Path], object]) -> None:
    """Write a file that only its owner can read. `publish` gives it its final name once the data is durable."""
    file = root / name
    folders = [root / folder for folder in Path(name).parents]
    for folder in reversed(folders[:-1]):
        with suppress(FileExistsError):
            create_folder(folder)
            _hand_over(root, partial(os.lchown, folder))
    staged = file.with_name(f"{file.name}#{secrets.randbits(62)}")
    try:
        with create_file(staged) as opened:
            _hand_over(root, partial(os.fchown, opened.fileno()))
            opened.write(data)
        _sync(staged)
        publish(staged, file)
    finally:
        staged.unlink(missing_ok=True)
    for folder in folders:
        _sync(folder)


def publish_new(staged: Path, file: Path) -> None:
    """Publish a file under a name that does not exist yet. All but one of several writers get FileExistsError."""
    try:
        os.link(staged, file)
    except OSError as error:
        if error.errno not in _NO_LINK_ERRNOS:
            raise
        # The file system has no hard links, so reserve the name with an exclusive create, which also fails if it
        # exists. Until the rename, readers reject the empty file as corrupt.
        file.touch(0o600, exist_ok=False)
        staged.replace(file)


def part(file: Path, start: int, length: int) -> bytes:
    """Read a range of a file. As at an object store, it is an error if the range starts beyond the end."""
    with file.open("rb") as opened:
        opened.seek(start)
        if not (data := opened.read(length)):
            raise EOFError(f"the file ends before byte {start}")
    return data


def _hand_over(root: Path, chown: Callable[[int, int], None]) -> None:
    """When running as root, chown a new file to the destination's owner.

    Otherwise scheduled backups could not read or prune it.
    """
    if os.geteuid() == 0:
        owner = (root / HEADER if (root / HEADER).exists() else root).stat()
        if owner.st_uid:
            with suppress(OSError):  # some mounts choose the owner themselves
                chown(owner.st_uid, owner.st_gid)


def _sync(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        sync_whole(descriptor)
    finally:
        os.close(descriptor)


def names(root: Path, folder: str, start: str = "") -> Iterator[tuple[str, int]]:
    """Yield the names and sizes of the files from the name `start` on.

    A folder that is not ours and contains files is reported as one empty object.
    """
    try:
        with os.scandir(root / folder) as scanning:
            entries = list(scanning)
    except FileNotFoundError:
        return
    except PermissionError:
        if not folder:
            raise
        yield f"{folder}/manifest", 0  # so this one backup is reported as unreadable, and the others stay usable
        return
    for entry in entries:
        name = f"{folder}/{entry.name}" if folder else entry.name
        if name < start or name == "lost+found" or _STAGED.fullmatch(name):
            continue
        if level_of(name) is not None and entry.is_dir():
            yield from names(root, name)
        elif not entry.is_dir(follow_symlinks=False):
            with suppress(FileNotFoundError):  # another process has removed it
                yield name, entry.stat(follow_symlinks=is_backup_object(name)).st_size
        elif any(files for _, _, files in os.walk(entry)):
            yield f"{name}/", 0


def delete(root: Path, files: Sequence[str]) -> None:
    """Delete files, and then their folders if these contain only temporary files of killed writers."""
    links = {folder for name in files for folder in Path(name).parents[:-1] if (root / folder).is_symlink()}
    for link in links:  # a symlinked backup is stored elsewhere: delete only the link, once no manifest is to remain
        if all(name in files for name, _ in names(root, str(link)) if _is_manifest(name)):
            (root / link).unlink(missing_ok=True)
    files = [name for name in files if links.isdisjoint(Path(name).parents)]
    for name in files:
        (root / name).unlink(missing_ok=True)
    for folder in sorted({folder for name in files for folder in Path(name).parents[:-1]}, reverse=True):
        with suppress(FileNotFoundError):  # another process has removed it
            remaining = list((root / folder).iterdir())
            if all(_is_staged(f"{folder}/{file.name}") for file in remaining):
                for file in remaining:
                    file.unlink()
                (root / folder).rmdir()


def _is_manifest(name: str) -> bool:
    return name.endswith("/manifest") and is_backup_object(name)


def _is_staged(name: str) -> bool:
    match = _STAGED.fullmatch(name)
    return match is not None and is_backup_object(match[1])
