"""Reads and maintains the header of a backup destination: a file with its id, and the salt needed for decryption.

A full backup and the incremental backups that follow it must depend on no older object, so that an object store's
lifecycle rule can safely expire old objects. But the header is the oldest object, so such a rule expires it first. Each
full backup therefore has a copy of it. Any copy can open the destination, and the next backup rewrites the header. The
header never changes, even when the key does.
"""

from __future__ import annotations

import logging
import secrets
from collections.abc import AsyncGenerator, Iterable, Mapping
from contextlib import aclosing
from functools import partial
from typing import Annotated, Final

import msgspec

from shardforge.backup import documents
from shardforge.backup.blocks import Codec
from shardforge.backup.destination import Destination, NoDestinationError
from shardforge.backup.keys import ORIGINAL, Key, KeyFile, first_secret, keys_in
from shardforge.backup.layout import HEADER, is_backup_object
from shardforge.errors import QueryError, StorageError

FORMAT: Final = 1

_Hex = Annotated[str, msgspec.Meta(pattern="^([0-9a-f]{2})*$")]

log = logging.getLogger("shardforge.backup")


class Header(msgspec.Struct, frozen=True):
    """The properties that all backups at a destination share."""

    format: int
    place: str
    """The id by which clusters identify the destination."""
    encrypted: bool = False
    salt: _Hex = ""
    check: _Hex = ""
    """A known plaintext, encrypted with the key that the destination was created with. It identifies that key."""


async def read_header(destination: Destination, name: str = HEADER) -> Header | None:
    """Read the header or a copy of it. Returns None if it is missing, corrupt or archived."""
    found = await documents.read(destination, Codec(), name, Header)
    return found if isinstance(found, Header) else None


# ---- opening a destination -------------------------------------------------------------------------


async def unlock(destination: Destination, file: KeyFile | None, *, create: bool) -> tuple[Header, Codec]:
    """Return a destination's header and the codec for its backups. Raises QueryError for a missing or wrong key."""
    tried = set()
    async with aclosing(_headers(destination, file, create=create)) as headers:
        async for header in headers:
            if header not in tried and (codec := await _codec(destination, header, file)) is not None:
                return header, codec
            tried.add(header)
    hint = "To change the key, put the new one before the old one in the file."
    raise QueryError("the key file does not match these backups", "28P01", hint=hint)


async def _headers(destination: Destination, file: KeyFile | None, *, create: bool) -> AsyncGenerator[Header]:
    """Yield the header and then its copies. Raises if none can be read or created."""
    if (found := await read_header(destination)) is not None:
        yield found
    names = await destination.names()
    for name in _newest_first(names, "header"):
        if (copy := await read_header(destination, name)) is not None:
            yield (found := copy)
    if found is not None:
        return
    if create and not names:
        await destination.put_new(HEADER, documents.encoded(_new_header(file)))
    data = await destination.get(HEADER)  # another process may have created it first
    if data is None and create and names:
        raise QueryError("the destination contains other files", "55000", hint="Choose an empty folder.")
    if data is None:
        raise NoDestinationError("there is no backup at that destination")
    yield documents.decoded(data, Header, HEADER)


def _newest_first(names: Iterable[str], file: str) -> list[str]:
    return sorted((name for name in names if name.endswith(f"/{file}") and is_backup_object(name)), reverse=True)


def _new_header(file: KeyFile | None) -> Header:
    name, salt = secrets.token_hex(8), secrets.token_bytes(16)
    if file is None:
        return Header(FORMAT, name)
    check = Codec([Key(ORIGINAL, 1, first_secret(file.contents))], salt).seal(b"shardforge", name)
    return Header(FORMAT, name, True, salt.hex(), check.hex())


async def _codec(destination: Destination, header: Header, file: KeyFile | None) -> Codec | None:
    """Return the codec, or None if no key in the file has been used at this destination.

    A key file with only unused keys is treated as a wrong file, and not as a key rotation.
    """
    if header.format > FORMAT:
        message = f"the backups have format {header.format}, but this release supports only format {FORMAT}"
        raise QueryError(message, "0A000", hint="Use the release that made them, or a later one.")
    if not header.encrypted:
        if file is not None:
            raise QueryError("the backups there are not encrypted", "22023", hint="Leave out the key file.")
        return Codec()
    if file is None:
        raise QueryError("the backups there are encrypted", "28000", hint="Name their key with --key-file.")
    keys = keys_in(file.contents, partial(_is_original, header))
    if not keys:
        return None
    codec = Codec(keys, bytes.fromhex(header.salt), file)
    if any(key.id == ORIGINAL for key in keys):
        return codec
    for name in _newest_first(await destination.names(), "manifest"):
        if isinstance(await documents.read(destination, codec, name, dict), dict):
            return codec
    return None


def _is_original(header: Header, secret: bytes) -> bool:
    try:
        Codec([Key(ORIGINAL, 1, secret)], bytes.fromhex(header.salt)).open(bytes.fromhex(header.check), header.place)
    except StorageError:
        return False
    return True


# ---- maintaining the header --------------------------------------------------------------------------


async def check_header(destination: Destination, header: Header) -> None:
    """Rewrite a lost or corrupt header.

    Raises StorageError 55006 if a header with another id has replaced it, which a store without conditional writes
    allows.
    """
    found = await read_header(destination)
    if found == header:
        return
    if found is not None and found.place != header.place:
        raise StorageError("another backup initialized the destination first", "55006", hint="Make the backup again.")
    for name in _newest_first(await destination.names(), "header"):
        if await read_header(destination, name) == header:  # without a copy, this may be an unmounted folder
            await _put_if_allowed(destination, HEADER, header)
            return


async def copy_header(destination: Destination, header: Header, full: str, sizes: Mapping[str, int]) -> bool:
    """Store a full backup's copy of the header, unless `sizes` lists it. Returns whether a write was attempted."""
    name, data = f"{full}/header", documents.encoded(header)
    if sizes.get(name) == len(data):
        return False
    await (_put_if_allowed(destination, name, header) if f"{full}/manifest" in sizes else destination.put(name, data))
    return True


async def _put_if_allowed(destination: Destination, name: str, header: Header) -> None:
    """Write the header, but only warn if that is denied. A write-once destination must still accept backups."""
    try:
        await destination.put(name, documents.encoded(header))
    except StorageError as error:
        if error.sqlstate != "42501":
            raise
        log.warning("%s", error.message)
