"""Reads and writes a backup destination (`Destination`): a folder, or an object store (S3, Google Cloud, Azure).

Writes are atomic, so a reader never sees a partly written object. In a folder, a file is durable before it gets its
final name.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import cache, partial
from pathlib import Path
from typing import Any, Final, Protocol

import obstore
from obstore.exceptions import AlreadyExistsError, InvalidPathError
from obstore.store import from_url

from shardforge.backup import folder
from shardforge.backup.layout import level_of
from shardforge.backup.store_errors import failures
from shardforge.backup.threads import on_destination_thread
from shardforge.config.values import is_address
from shardforge.errors import QueryError
from shardforge.storage.private_files import create_folder

SCHEMES: Final = {"s3": "AWS", "s3a": "AWS", "gs": "GOOGLE"} | dict.fromkeys(("az", "azure", "abfs", "abfss"), "AZURE")
"""The URL schemes of object stores, each with the prefix of its environment variables."""
_CONNECTION_SETTINGS: Final = (
    "allow_http allow_invalid_certificates connect_timeout default_content_type http1_only http2_only"
    " http2_keep_alive_interval http2_keep_alive_timeout http2_keep_alive_while_idle pool_idle_timeout"
    " pool_max_idle_per_host proxy_ca_certificate proxy_excludes proxy_url randomize_addresses read_timeout timeout"
    " user_agent"
).split()

PART_BYTES: Final = 5 << 20
UPLOAD_CONCURRENCY: Final = 4
_NO_PROXY: Final = {"proxy_url": "http://127.0.0.1:0", "proxy_excludes": "*,0.0.0.0/0,::/0"}
"""Options that disable proxies.

obstore ignores https_proxy and similar variables only if it is given a proxy, so it gets a dummy that excludes every
host.
"""
_UPLOAD_OPTIONS: Final[Any] = {"timeout": "15m"}
"""The options for large uploads.

obstore has no timeout that resets as an upload progresses. This fixed one lets the parts in flight finish at 0.2
Mbit/s.
"""
_REQUEST_OPTIONS: Final[Any] = {"timeout": "1day", "read_timeout": "30s"}
"""The options for all other requests. A response may take a long time, provided that data keeps arriving."""
_SMALL_BYTES: Final = 256 << 10
"""An upload up to this size uses the same timeouts as other requests."""
_LISTING_START: Final = "0"
"""Listings start here, to skip keys such as `folder//x` and `folder/../x`, on which obstore fails."""


class NoDestinationError(QueryError):
    """The destination's folder or header does not exist."""

    def __init__(self, message: str) -> None:
        super().__init__(message, "58P01")


class Destination(Protocol):
    """A store of named objects. A name may include folders.

    Methods raise StorageError, with SQLSTATE 42501 if only a single object is inaccessible.
    """

    async def put(self, name: str, data: bytes) -> None:
        """Write an object, replacing any existing one with that name."""
        ...

    async def put_new(self, name: str, data: bytes) -> None:
        """Write a small object, unless one with that name exists."""
        ...

    async def get(self, name: str) -> bytes | None:
        """Read a whole object. Returns None if it does not exist."""
        ...

    async def part(self, name: str, start: int, length: int) -> bytes:
        """Read `length` bytes of an object."""
        ...

    async def names(self, prefix: str = "", start: str = "") -> dict[str, int]:
        """Return the sizes of the objects under the folder `prefix`, or in all folders from the name `start` on."""
        ...

    async def delete(self, names: Iterable[str]) -> None:
        """Delete objects, ignoring those that do not exist."""
        ...


class StoredDestination:
    """A destination in a folder, or under a prefix of an object store.

    Calls run on our own threads. obstore's coroutines are not used, because threads of its runtime wake them, and those
    threads cannot be stopped: a late wake-up aborts a process that is exiting.
    """

    def __init__(self, destination: str, *, create: bool = False) -> None:
        """`destination` is a path, or a URL such as s3://bucket/folder. `create` creates a missing folder.

        Raises QueryError 22023 or StorageError.
        """
        self._folder: Path | None = None
        self._provider = SCHEMES.get(destination.partition("://")[0], "") if "://" in destination else ""
        with failures(f"{destination} cannot be used", self._provider):
            if self._provider:
                self._client = cache(partial(_client, destination))
                self._store = self._client(is_large=False)
            elif not destination.startswith("file://") and ("://" in destination or is_address(destination)):
                hint = f"A folder, or {', '.join(f'{scheme}://' for scheme in SCHEMES)}"
                # Not echoed: it may hold a password.
                raise QueryError("this address is not a valid backup destination", "22023", hint=hint)
            else:
                self._folder = Path(destination.removeprefix("file://")).expanduser().absolute()
                if not create and not self._folder.is_dir():
                    raise NoDestinationError(f"there is no folder {self._folder}")
                create_folder(self._folder, exist_ok=True)

    @classmethod
    async def open(cls, destination: str, *, create: bool = False) -> StoredDestination:
        """Call the constructor on a thread, because a file system may hang."""
        return await on_destination_thread(partial(cls, destination, create=create))

    async def _on_thread[T](self, doing: str, call: Callable[[], T]) -> T:
        return await on_destination_thread(failures(doing, self._provider)(call))

    async def put(self, name: str, data: bytes) -> None:
        """Write an object, replacing any existing one with that name."""
        await self._on_thread(f"could not write {name}", partial(self._put, name, data))

    def _put(self, name: str, data: bytes) -> None:
        if self._folder is not None:
            folder.write(self._folder, name, data, Path.replace)
        else:
            self._upload(name, data, chunk_size=PART_BYTES, max_concurrency=UPLOAD_CONCURRENCY)

    def _upload(self, name: str, data: bytes, **options: Any) -> None:
        obstore.put(self._client(is_large=len(data) > _SMALL_BYTES), name, data, **options)

    async def put_new(self, name: str, data: bytes) -> None:
        """Write a small object, unless one with that name exists."""
        await self._on_thread(f"could not write {name}", partial(self._put_new, name, data))

    def _put_new(self, name: str, data: bytes) -> None:
        with suppress(AlreadyExistsError, FileExistsError):
            if self._folder is not None:
                folder.write(self._folder, name, data, folder.publish_new)
            elif self._provider != "AWS" or os.environ.get("AWS_CONDITIONAL_PUT") != "disabled":
                self._upload(name, data, mode="create")
            elif self._get(name) is None:  # the user has accepted that two writers can race here
                self._upload(name, data)

    async def get(self, name: str) -> bytes | None:
        """Read a whole object. Returns None if it does not exist."""
        return await self._on_thread(f"could not read {name}", partial(self._get, name))

    def _get(self, name: str) -> bytes | None:
        try:
            if self._folder is not None:
                return (self._folder / name).read_bytes()
            return bytes(obstore.get(self._store, name).bytes())
        except FileNotFoundError, IsADirectoryError:
            return None

    async def part(self, name: str, start: int, length: int) -> bytes:
        """Read `length` bytes of an object from `start` on."""
        return await self._on_thread(f"could not read {name}", partial(self._part, name, start, length))

    def _part(self, name: str, start: int, length: int) -> bytes:
        if self._folder is not None:
            return folder.part(self._folder / name, start, length)
        return bytes(obstore.get_range(self._store, name, start=start, length=length))

    async def names(self, prefix: str = "", start: str = "") -> dict[str, int]:
        """Return the sizes of the objects under the folder `prefix`, or in all folders from the name `start` on."""
        return await self._on_thread("could not list the backups", partial(self._names, prefix, start))

    def _names(self, prefix: str, start: str) -> dict[str, int]:
        if self._folder is not None:
            return dict(folder.names(self._folder, prefix, start))
        if prefix:
            return self._listed(prefix, start)
        try:
            return self._listed("", start)
        except InvalidPathError:  # another program's object such as `logs//x` fails its whole page of the listing
            return self._list_by_folder(start)

    def _listed(self, prefix: str, start: str) -> dict[str, int]:
        # SeaweedFS skips a whole folder if the offset equals its name.
        offset = start[:-1] or (None if prefix else _LISTING_START)
        listed = obstore.list(self._store, prefix or None, offset=offset)
        found = {one["path"]: one["size"] for batch in listed for one in batch if one["path"] >= start}
        found.pop(prefix, None)  # a provider's console creates a folder as an empty object with the folder's name
        return found

    def _list_by_folder(self, start: str) -> dict[str, int]:
        """List with one request per backup.

        A folder that is not ours is not entered, and counts as one empty object.
        """
        top = obstore.list_with_delimiter(self._store)
        found = {one["path"]: one["size"] for one in top["objects"] if one["path"] and one["path"] >= start}
        for name in top["common_prefixes"]:
            if name >= start:
                found |= {f"{name}/": 0} if level_of(name) is None else self._listed(name, "")
        return found

    async def delete(self, names: Iterable[str]) -> None:
        """Delete objects, ignoring those that do not exist."""
        await self._on_thread("could not remove obsolete backup files", partial(self._delete, list(names)))

    def _delete(self, names: Sequence[str]) -> None:
        if self._folder is not None:
            folder.delete(self._folder, names)
            return
        for name in names:
            with suppress(FileNotFoundError):
                obstore.delete(self._store, name)


def _client(url: str, *, is_large: bool) -> Any:
    options = (_UPLOAD_OPTIONS if is_large else _REQUEST_OPTIONS) | _connection_settings(url)
    checksums: Any = {"checksum_algorithm": "SHA256"} if _needs_checksums(url) else {}
    return from_url(url, client_options=options, **checksums)


def _needs_checksums(url: str) -> bool:
    """Whether to enable upload checksums, which S3 requires under object lock.

    They can be turned off with the environment variable that AWS's own tools use.
    """
    is_off = os.environ.get("AWS_REQUEST_CHECKSUM_CALCULATION", "").lower() == "when_required"
    return SCHEMES[url.partition("://")[0]] == "AWS" and not is_off and "AWS_CHECKSUM_ALGORITHM" not in os.environ


def _connection_settings(url: str) -> dict[str, str]:
    """Read settings such as AWS_ALLOW_HTTP. obstore ignores those in the environment once it is given a timeout."""
    prefix = SCHEMES[url.partition("://")[0]]
    variables = {name: f"{prefix}_{name.upper()}" for name in _CONNECTION_SETTINGS}
    given = {name: os.environ[variable] for name, variable in variables.items() if variable in os.environ}
    return given if given.get("proxy_url") else given | _NO_PROXY
