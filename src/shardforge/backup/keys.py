"""Parses key files. The first key in a file encrypts, and any of them can decrypt.

A destination's *original* key is the one that it was created with. It may be arbitrary bytes, even several lines, so
the destination's header is needed to identify it within the file. Each additional key is one line of 32 bytes in hex or
base64.
"""

from __future__ import annotations

import hashlib
import re
from codecs import BOM_UTF8
from collections.abc import Callable, Iterator, Sequence
from itertools import product, takewhile
from pathlib import Path
from typing import Final, NamedTuple

from shardforge.backup.threads import on_destination_thread
from shardforge.errors import QueryError

KEY_BYTES_MIN: Final = 32
ORIGINAL: Final = ""
"""The id of the original key is empty, because earlier releases support no other key and record no key id."""
_KEY_LINE: Final = re.compile(rb"([0-9a-fA-F]{64}|[0-9a-zA-Z+/]{43}=)\r?\n?\Z")
_LINES_AROUND_MAX: Final = 50
"""The maximum number of other lines that may precede, and that may follow, a free-form original key."""
_MAKE_ONE: Final = "Make one with: shardforge backup key FILE"


class Key(NamedTuple):
    """One key of a file."""

    id: str
    line: int
    secret: bytes

    def __repr__(self) -> str:
        return name_of(self.id)


class KeyFile(NamedTuple):
    """The contents of a key file at the time it was read."""

    contents: bytes
    path: Path | None = None
    """The path from which the file can be read again. None if it cannot, as with a pipe."""

    def __repr__(self) -> str:
        return f"the key file {self.path}"

    async def has_changed(self) -> bool:
        """Whether the file's contents have changed, or it can no longer be read."""
        try:
            return self.path is not None and await read_key_file(self.path) != self
        except QueryError:
            return True


class MissingKey(str):
    """The reason why a document cannot be read, when the cause is a missing key and not corruption."""

    __slots__ = ()


async def read_key_file(path: Path) -> KeyFile:
    """Read a key file on a thread, because a file system may hang. Raises QueryError 58P01."""
    try:
        return await on_destination_thread(lambda: KeyFile(path.read_bytes(), path if path.is_file() else None))
    except OSError as error:
        raise QueryError(f"the key file cannot be read: {error.strerror}", "58P01") from error


def name_of(key: str) -> str:
    """Return the name of a key for use in messages."""
    return "the original key" if key == ORIGINAL else f"key {key}"


def first_secret(contents: bytes) -> bytes:
    """Return the original key for a new destination."""
    first = next((line for line in contents.splitlines(keepends=True) if not _is_comment(line)), b"")
    _check_length(contents)
    return first if _KEY_LINE.fullmatch(first.removeprefix(BOM_UTF8)) else contents


def keys_in(contents: bytes, is_original: Callable[[bytes], bool]) -> list[Key]:
    """Return the keys of a file in order. Raises QueryError 22023 if the file does not start with a key."""
    numbers, lines = _lines(contents)
    keys = {at: _additional_key(line, numbers[at]) for at, line in enumerate(lines) if _KEY_LINE.fullmatch(line)}
    for start, end in _spans(lines):
        secret = next(filter(is_original, _variants(b"".join(lines[start:end]))), None)
        if secret is not None:
            keys = {at: key for at, key in keys.items() if not start <= at < end}
            keys[start] = Key(ORIGINAL, numbers[start], secret)
            break
    if not keys:
        _check_length(contents)
    elif not all(map(_is_comment, lines[: min(keys)])):  # else an old key would silently keep encrypting
        raise QueryError("the key file does not begin with a key for these backups", "22023", hint=_MAKE_ONE)
    return [keys[at] for at in sorted(keys)]


def _lines(contents: bytes) -> tuple[list[int], list[bytes]]:
    """Return the line numbers and the lines.

    A key that was appended to a file without a final newline counts as a separate line.
    """
    numbers: list[int] = []
    lines: list[bytes] = []
    for number, line in enumerate(contents.splitlines(keepends=True), 1):
        key = None if _is_comment(line) else _KEY_LINE.search(line)
        parts = [line[: key.start()], key[0]] if key and key.start() else [line]
        numbers += [number] * len(parts)
        lines += parts
    return numbers, lines


def _additional_key(line: bytes, number: int) -> Key:
    secret = line.rstrip() + b"\n"
    return Key(hashlib.sha256(secret).hexdigest()[:8], number, secret)


def _spans(lines: Sequence[bytes]) -> Iterator[tuple[int, int]]:
    """Yield the line ranges that may be the original key."""
    yield from ((at, at + 1) for at, line in enumerate(lines) if _KEY_LINE.fullmatch(line))
    for leading, trailing in product(range(_others(lines) + 1), range(_others(lines[::-1]) + 1)):
        if leading + trailing < len(lines):
            yield leading, len(lines) - trailing


def _others(lines: Sequence[bytes]) -> int:
    """Count the leading lines that may be additional keys or comments."""
    return len(list(takewhile(lambda line: _is_comment(line) or _KEY_LINE.fullmatch(line), lines[:_LINES_AROUND_MAX])))


def _variants(secret: bytes) -> list[bytes]:
    """Return the variants of a key. A copy may have lost or gained a final newline, or lost a byte order mark."""
    bare = secret.rstrip(b"\r\n")
    endings = dict.fromkeys((secret, secret.removesuffix(b"\n"), bare + b"\n", bare, bare + b"\r\n"))
    return [bom + one for bom in (b"", BOM_UTF8) for one in endings]


def _is_comment(line: bytes) -> bool:
    line = line.removeprefix(BOM_UTF8)
    return not line.strip() or line.startswith(b"#")


def _check_length(contents: bytes) -> None:
    if len(contents) < KEY_BYTES_MIN:
        raise QueryError(f"the key file has {len(contents)} bytes, and needs {KEY_BYTES_MIN}", "22023", hint=_MAKE_ONE)
