"""Where backups lie: a folder, or an object store (S3, Google Cloud, Azure). The only importer of obstore.

Whoever puts an object puts it whole: nobody ever reads a part of one. In a folder it is on disk before it has its name.
"""

from __future__ import annotations

import errno
import os
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import cache, partial
from pathlib import Path
from typing import Any, Final, Protocol, TypeVar

import obstore
from obstore.exceptions import AlreadyExistsError, BaseError, NotFoundError, PermissionDeniedError
from obstore.store import LocalStore, from_url

from shardforge.backup import folder
from shardforge.backup.threads import on_place_thread
from shardforge.config.values import is_address
from shardforge.errors import QueryError, StorageError
from shardforge.storage.private_files import create_folder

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
_NO_PROXY: Final = {"proxy_url": "http://127.0.0.1:0", "proxy_excludes": "*,0.0.0.0/0,::/0"}
"""obstore ignores https_proxy and the like only if it is given a proxy. This one is used for no name or address."""
_UPLOADS: Final[Any] = {"timeout": "15m"}
"""No timeout of obstore notices that an upload advances. The parts under way arrive in this time at 0.2 Mbit/s."""
_OTHER_REQUESTS: Final[Any] = {"timeout": "1day", "read_timeout": "30s"}
"""An answer may take as long as its bytes keep coming."""
_SMALL_BYTES: Final = 256 << 10
"""An object up to this size is sent like any other request."""
_NOT_UNDERSTOOD: Final = re.compile(r"400 Bad Request|501 Not Implemented")
_WRONG_CHECKSUM: Final = re.compile(r"<Code>\w*(BadDigest|Mismatch)</Code>")
_DENIED: Final = re.compile(rf"\(os error {errno.EACCES}\)|\(code: AccessDenied\)")
"""S3 refuses a deletion inside an answer 200, which obstore does not count as denied."""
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
        self._with_checksums: tuple[bool, ...] = (False,)
        """The ways in which an upload is tried, in their order."""
        with _failures(f"{destination} cannot be used"):
            if "://" in destination and destination.partition("://")[0] in SCHEMES:
                self._client = cache(partial(_client, destination))
                if SCHEMES[destination.partition("://")[0]] == "AWS" and "AWS_CHECKSUM_ALGORITHM" not in os.environ:
                    self._with_checksums = True, False
                self._store = self._client(is_large=False, with_checksums=self._with_checksums[0])
            elif not destination.startswith("file://") and ("://" in destination or is_address(destination)):
                hint = f"A folder, or {', '.join(f'{scheme}://' for scheme in SCHEMES)}"
                raise QueryError("this address is no place for backups", "22023", hint=hint)  # it may hold a password
            else:
                self._folder = Path(destination.removeprefix("file://")).expanduser().absolute()
                if not create and not self._folder.is_dir():
                    raise NoPlaceError(f"there is no folder {self._folder}")
                create_folder(self._folder, exist_ok=True)
                self._store = LocalStore(self._folder)

    async def put(self, name: str, data: bytes) -> None:
        """Write an object, and replace an older one of that name."""
        await _on_thread(f"could not write {name}", partial(self._put, name, data))

    def _put(self, name: str, data: bytes) -> None:
        if self._folder is not None:
            folder.write(self._folder, name, data, Path.replace)
        else:
            self._upload(name, data, chunk_size=PART_BYTES, max_concurrency=PARTS_AT_ONCE)

    def _upload(self, name: str, data: bytes, **options: Any) -> None:
        """S3 demands a checksum under object lock, and some other servers refuse one. The way that works is kept."""
        client, ways = partial(self._client, is_large=len(data) > _SMALL_BYTES), self._with_checksums
        try:
            obstore.put(client(with_checksums=ways[0]), name, data, **options)
        except BaseError as error:
            if len(ways) == 1 or not _NOT_UNDERSTOOD.search(str(error)) or _WRONG_CHECKSUM.search(str(error)):
                raise
            obstore.put(client(with_checksums=ways[1]), name, data, **options)
            self._with_checksums = ways[::-1]

    async def put_new(self, name: str, data: bytes) -> None:
        """Write a small object, unless there is one of that name."""
        await _on_thread(f"could not write {name}", partial(self._put_new, name, data))

    def _put_new(self, name: str, data: bytes) -> None:
        try:
            with suppress(AlreadyExistsError, FileExistsError):
                if self._folder is not None:
                    folder.write(self._folder, name, data, os.link)
                else:
                    self._upload(name, data, mode="create")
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
        if self._folder is not None:  # obstore would fail at any folder that it may not read
            return dict(folder.names(self._folder, prefix, start))
        # SeaweedFS passes over a whole folder if the offset is its name.
        listed = obstore.list(self._store, prefix or None, offset=start[:-1] or None)
        found = {one["path"]: one["size"] for batch in listed for one in batch if one["path"] >= start}
        found.pop(prefix, None)  # a provider's console makes a folder as an empty object with the folder's name
        return found

    async def delete(self, names: Iterable[str]) -> None:
        """Remove those of the objects that exist."""
        await _on_thread("could not remove what is not needed any more", partial(self._delete, list(names)))

    def _delete(self, names: Sequence[str]) -> None:
        if self._folder is not None:
            folder.delete(self._folder, names)
            return
        for name in names:
            with suppress(NotFoundError, FileNotFoundError):
                obstore.delete(self._store, name)


def _client(url: str, *, is_large: bool, with_checksums: bool) -> Any:
    options = (_UPLOADS if is_large else _OTHER_REQUESTS) | _connection_settings(url)
    checksums: Any = {"checksum_algorithm": "SHA256"} if with_checksums else {}
    return from_url(url, client_options=options, **checksums)


def _connection_settings(url: str) -> dict[str, str]:
    """Settings such as AWS_ALLOW_HTTP. obstore ignores the environment's as soon as it is given a timeout."""
    prefix = SCHEMES[url.partition("://")[0]]
    variables = {name: f"{prefix}_{name.upper()}" for name in _CONNECTION_SETTINGS}
    given = {name: os.environ[variable] for name, variable in variables.items() if variable in os.environ}
    return given if given.get("proxy_url") else given | _NO_PROXY


async def _on_thread(doing: str, call: Callable[[], T]) -> T:
    """The call's result. Raises StorageError."""
    return await on_place_thread(_failures(doing)(call))


@contextmanager
def _failures(doing: str) -> Iterator[None]:
    """Raise StorageError for whatever goes wrong in the library. Its panics are not even an `Exception`."""
    try:
        yield
    except (QueryError, KeyboardInterrupt, SystemExit):
        raise
    except BaseException as error:
        raise _failure(doing, error) from error


def _credentials() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if _SECRET_VARIABLE.fullmatch(name)}


def without_credentials(text: str) -> str:
    """An error's text without the passwords and queries of its URLs, and without the secrets of the environment."""
    for value in map(str.strip, _credentials().values()):
        if len(value) >= _SECRET_LENGTH_MIN:
            text = text.replace(value, "...")
    return _URL_SECRETS.sub("", text)


def _failure(doing: str, error: BaseException) -> StorageError:
    text = str(error).partition("\n\nDebug source")[0].strip()
    if "No space left" in text:
        return StorageError(f"{doing}: No space left on device", "53100")
    # The rest of a store's answer may repeat the request, with its credentials.
    told = _REASON.search(text)
    reason = ": ".join(filter(None, told.groups())) if told else " ".join(text.split())
    reason = without_credentials(reason)
    # A key in JSON may end with a line end.
    padded = [name for name, value in _credentials().items() if value != value.strip() and "{" not in value]
    hint = f"{padded[0]} begins or ends with a space or a line end." if padded else ""
    if isinstance(error, PermissionDeniedError | PermissionError) or _DENIED.search(text):
        return StorageError(f"{doing}: {reason}", "42501", hint=hint)
    return StorageError(f"{doing}: {reason}", hint=hint)
