"""Where backups lie: a folder, or an object store (S3, Google Cloud, Azure). The only importer of obstore.

Whoever puts an object puts it whole: nobody ever reads a part of one. In a folder it is on disk before it has its name.
"""

from __future__ import annotations

import errno
import os
import re
import secrets
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, Protocol, TypeVar

import obstore
from obstore.exceptions import AlreadyExistsError, BaseError, NotFoundError, PermissionDeniedError
from obstore.store import LocalStore, from_url

from shardforge.backup.threads import on_place_thread
from shardforge.errors import QueryError, StorageError
from shardforge.storage.files import sync_whole

SCHEMES: Final = {"s3": "AWS", "s3a": "AWS", "gs": "GOOGLE"} | dict.fromkeys(("az", "azure", "abfs", "abfss"), "AZURE")
"""The schemes of object stores, each with the prefix of its environment variables."""
_CONNECTION_SETTINGS: Final = (
    "allow_http allow_invalid_certificates connect_timeout default_content_type http1_only http2_only"
    " http2_keep_alive_interval http2_keep_alive_timeout http2_keep_alive_while_idle pool_idle_timeout"
    " pool_max_idle_per_host proxy_ca_certificate proxy_excludes proxy_url randomize_addresses read_timeout timeout"
    " user_agent"
).split()

PART_BYTES: Final = 5 << 20
PARTS_AT_ONCE: Final = 4
_UPLOADS: Final[Any] = {"timeout": "15m"}
"""No timeout of obstore notices that an upload advances. The parts under way arrive in this time at 0.2 Mbit/s."""
_OTHER_REQUESTS: Final[Any] = {"timeout": "1day", "read_timeout": "30s"}
"""An answer may take as long as its bytes keep coming."""
_SMALL_BYTES: Final = 256 << 10
"""An object up to this size is sent like any other request."""
_STAGED: Final = re.compile(r"#\d+$")
"""The end of the name of a file that is being written. obstore does not list such files."""
_REASON: Final = re.compile(r"<Code>(.*?)</Code>(?:\s*<Message>(.*?)(?:</Message>|$))?", re.MULTILINE)
_URL_SECRETS: Final = re.compile(r"(?<=://)[^/\s]*:[^/\s]*@|\?\w[^\s)\"']*")
_SECRET_VARIABLE: Final = re.compile(r"(AWS|GOOGLE|AZURE)_.*(KEY|KEY_ID|SECRET|TOKEN)")
_SECRET_LENGTH_MIN: Final = 6
"""A shorter value would match parts of ordinary words."""

T = TypeVar("T")


class NoPlaceError(QueryError):
    """A destination has no folder, or no header."""

    def __init__(self, message: str) -> None:
        super().__init__(message, "58P01")


class Place(Protocol):
    """Objects by name; a name may have folders in it. Raises StorageError; 42501 where access is denied."""

    async def put(self, name: str, data: bytes) -> None:
        """Write an object, in place of an older one of that name."""
        ...

    async def put_new(self, name: str, data: bytes) -> None:
        """Write a small object, unless there is one of that name."""
        ...

    async def get(self, name: str) -> bytes | None:
        """The object; None if there is none."""
        ...

    async def part(self, name: str, start: int, length: int) -> bytes:
        """Read `length` bytes of an object."""
        ...

    async def names(self, prefix: str = "", start: str = "") -> dict[str, int]:
        """The objects in a folder and below it, or in all folders from the name `start` on, with their sizes."""
        ...

    async def delete(self, names: Iterable[str]) -> None:
        """Remove objects, those that are there."""
        ...


class StoredPlace:
    """A folder, or a part of an object store.

    Calls run on threads of ours. obstore's own coroutines are woken by threads of its runtime, which nothing stops: one
    that is late aborts a process that is about to end.
    """

    def __init__(self, destination: str, *, create: bool = False) -> None:
        """`destination`: a path, or a URL such as s3://bucket/folder; `create`: make the folder.

        Raises QueryError 22023, StorageError.
        """
        self._folder: Path | None = None
        self._store: Any
        self._uploads: Any
        try:
            if "://" in destination and destination.partition("://")[0] in SCHEMES:
                given = _connection_settings(destination)
                self._store = from_url(destination, client_options=_OTHER_REQUESTS | given)
                self._uploads = from_url(destination, client_options=_UPLOADS | given)
            elif "://" in destination and not destination.startswith("file://"):
                hint = f"A folder, or {', '.join(f'{scheme}://' for scheme in SCHEMES)}"
                raise QueryError(f'"{destination}" is no place for backups', "22023", hint=hint)
            else:
                self._folder = Path(destination.removeprefix("file://")).expanduser().absolute()
                if not create and not self._folder.is_dir():
                    raise NoPlaceError(f"there is no folder {self._folder}")
                self._folder.mkdir(0o700, parents=True, exist_ok=True)
                self._store = LocalStore(self._folder)
        except (BaseError, OSError, ValueError) as error:
            raise StorageError(f"{destination} cannot be used: {without_credentials(str(error))}") from error

    async def put(self, name: str, data: bytes) -> None:
        """Write an object, and replace an older one of that name."""
        await _on_thread(f"could not write {name}", partial(self._put, name, data))

    def _put(self, name: str, data: bytes) -> None:
        if self._folder is not None:
            _write_file(self._folder, name, data, Path.replace)
        else:
            store = self._store if len(data) <= _SMALL_BYTES else self._uploads
            obstore.put(store, name, data, chunk_size=PART_BYTES, max_concurrency=PARTS_AT_ONCE)

    async def put_new(self, name: str, data: bytes) -> None:
        """Write a small object, unless there is one of that name."""
        await _on_thread(f"could not write {name}", partial(self._put_new, name, data))

    def _put_new(self, name: str, data: bytes) -> None:
        try:
            with suppress(AlreadyExistsError, FileExistsError):
                if self._folder is not None:
                    _write_file(self._folder, name, data, os.link)
                else:
                    obstore.put(self._store, name, data, mode="create")
        except (BaseError, OSError):
            # Some stores have no conditional writes, and some file systems no links. Any other cause comes up again.
            if self._get(name) is None:
                self._put(name, data)

    async def get(self, name: str) -> bytes | None:
        """Read a whole object, or return None if there is none."""
        return await _on_thread(f"could not read {name}", partial(self._get, name))

    def _get(self, name: str) -> bytes | None:
        try:
            return bytes(obstore.get(self._store, name).bytes())
        except (NotFoundError, FileNotFoundError):
            return None

    async def part(self, name: str, start: int, length: int) -> bytes:
        """Read `length` bytes of an object from `start` on."""
        read = partial(obstore.get_range, self._store, name, start=start, length=length)
        return await _on_thread(f"could not read {name}", lambda: bytes(read()))

    async def names(self, prefix: str = "", start: str = "") -> dict[str, int]:
        """List the objects in a folder and below it, or in all folders from the name `start` on, with their sizes."""
        return await _on_thread("could not list the backups", partial(self._names, prefix, start))

    def _names(self, prefix: str, start: str) -> dict[str, int]:
        if start and self._folder is not None:  # obstore would walk through the earlier folders too
            later = [path.name for path in self._folder.iterdir() if path.name >= start and path.is_dir()]
            return {name: size for folder in sorted(later) for name, size in self._names(folder, "").items()}
        # SeaweedFS passes over a whole folder if the offset is its name.
        listed = obstore.list(self._store, prefix or None, offset=start[:-1] or None)
        found = {one["path"]: one["size"] for batch in listed for one in batch if one["path"] >= start}
        found.pop(prefix, None)  # a provider's console makes a folder as an empty object with the folder's name
        return found

    async def delete(self, names: Iterable[str]) -> None:
        """Remove those of the objects that exist."""
        await _on_thread("could not remove what is not needed any more", partial(self._delete, list(names)))

    def _delete(self, names: Sequence[str]) -> None:
        for name in names:
            with suppress(NotFoundError, FileNotFoundError):
                obstore.delete(self._store, name)
        if self._folder is not None:
            for folder in sorted({folder for name in names for folder in Path(name).parents[:-1]}, reverse=True):
                _remove_if_empty(self._folder / folder)


def _connection_settings(url: str) -> dict[str, str]:
    """Settings such as AWS_ALLOW_HTTP. obstore ignores the environment's as soon as it is given a timeout."""
    prefix = SCHEMES[url.partition("://")[0]]
    variables = {name: f"{prefix}_{name.upper()}" for name in _CONNECTION_SETTINGS}
    return {name: os.environ[variable] for name, variable in variables.items() if variable in os.environ}


async def _on_thread(doing: str, call: Callable[[], T]) -> T:
    """The call's result. Raises StorageError."""
    try:
        return await on_place_thread(call)
    except (BaseError, OSError) as error:
        raise _failure(doing, error) from error


def _write_file(root: Path, name: str, data: bytes, publish: Callable[[Path, Path], object]) -> None:
    """Write a file that only its owner can read. `publish` gives it its name, once its bytes are durable."""
    file = root / name
    folders = [root / folder for folder in Path(name).parents]
    for folder in reversed(folders[:-1]):
        folder.mkdir(0o700, exist_ok=True)
    staged = file.with_name(f"{file.name}#{secrets.randbits(62)}")
    try:
        with open(staged, "xb", opener=partial(os.open, mode=0o600)) as opened:
            opened.write(data)
        _sync(staged)
        publish(staged, file)
    finally:
        staged.unlink(missing_ok=True)
    for folder in folders:
        _sync(folder)


def _sync(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        sync_whole(descriptor)
    finally:
        os.close(descriptor)


def _remove_if_empty(folder: Path) -> None:
    """Remove a folder that holds nothing but the staged files of killed writers."""
    with suppress(FileNotFoundError):  # another process has removed it
        left = list(folder.iterdir())
        if all(_STAGED.search(file.name) for file in left):
            for file in left:
                file.unlink()
            folder.rmdir()


def without_credentials(text: str) -> str:
    """An error's text without the passwords and queries of its URLs, and without the secrets of the environment."""
    for name, value in os.environ.items():
        if len(value) >= _SECRET_LENGTH_MIN and _SECRET_VARIABLE.fullmatch(name):
            text = text.replace(value, "...")
    return _URL_SECRETS.sub("", text)


def _failure(doing: str, error: Exception) -> StorageError:
    text = str(error).partition("\n\nDebug source")[0].strip()
    if "No space left" in text:
        return StorageError(f"{doing}: No space left on device", "53100")
    # The rest of a store's answer may repeat the request, with its credentials.
    told = _REASON.search(text)
    reason = ": ".join(filter(None, told.groups())) if told else " ".join(text.split())
    reason = without_credentials(reason)
    if isinstance(error, PermissionDeniedError | PermissionError) or f"(os error {errno.EACCES})" in text:
        return StorageError(f"{doing}: {reason}", "42501")
    return StorageError(f"{doing}: {reason}")
