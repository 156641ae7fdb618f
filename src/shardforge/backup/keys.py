"""The keys in a key file. The first one writes, and all of them read.

A place's *original* key is the one that it was begun with. It may be any bytes, also several lines, so only the
place's header shows which part of the file it is. Each further key is one line of 32 bytes in hex or base64.
"""

from __future__ import annotations

import hashlib
import re
from codecs import BOM_UTF8
from collections.abc import Callable, Iterator, Sequence
from itertools import product, takewhile
from pathlib import Path
from typing import Final, NamedTuple

from shardforge.backup.threads import on_place_thread
from shardforge.errors import QueryError

KEY_BYTES_MIN: Final = 32
ORIGINAL: Final = ""
"""The id of the original key. Earlier releases know no other key, and name none."""
_KEY_LINE: Final = re.compile(rb"([0-9a-fA-F]{64}|[0-9a-zA-Z+/]{43}=)\r?\n?\Z")
_LINES_AROUND_MAX: Final = 50
"""An original key that is no such line is looked for behind this many other lines, and before as many."""
_MAKE_ONE: Final = "Make one with: shardforge backup key FILE"


class Key(NamedTuple):
    """One key of a file."""

    id: str
    line: int
    secret: bytes

    def __repr__(self) -> str:
        return name_of(self.id)


class KeyFile(NamedTuple):
    """What a key file held when it was read."""

    contents: bytes
    path: Path | None = None
    """None if it cannot be read again, like a pipe."""

    def __repr__(self) -> str:
        return f"the key file {self.path}"

    async def has_changed(self) -> bool:
        """Whether the file holds something else now, or cannot be read any more."""
        try:
            return self.path is not None and await read_key_file(self.path) != self
        except QueryError:
            return True


class MissingKey(str):
    """The reason why a document cannot be read, where that is no damage."""

    __slots__ = ()


async def read_key_file(path: Path) -> KeyFile:
    """Raises QueryError 58P01. A file system may hang, so a thread reads."""
    try:
        return await on_place_thread(lambda: KeyFile(path.read_bytes(), path if path.is_file() else None))
    except OSError as error:
        raise QueryError(f"the key file cannot be read: {error.strerror}", "58P01") from error


def name_of(key: str) -> str:
    """What messages call the key with an id."""
    return "the original key" if key == ORIGINAL else f"key {key}"


def first_secret(contents: bytes) -> bytes:
    """The original key of a new place."""
    first = next((line for line in contents.splitlines(keepends=True) if not _is_comment(line)), b"")
    _check_length(contents)
    return first if _KEY_LINE.fullmatch(first.removeprefix(BOM_UTF8)) else contents


def keys_in(contents: bytes, is_original: Callable[[bytes], bool]) -> list[Key]:
    """The keys of a file in their order. Raises QueryError 22023 if something else stands where the first should."""
    numbers, lines = _lines(contents)
    keys = {at: _further_key(line, numbers[at]) for at, line in enumerate(lines) if _KEY_LINE.fullmatch(line)}
    for start, end in _spans(lines):
        secret = next(filter(is_original, _spellings(b"".join(lines[start:end]))), None)
        if secret is not None:
            keys = {at: key for at, key in keys.items() if not start <= at < end}
            keys[start] = Key(ORIGINAL, numbers[start], secret)
            break
    if not keys:
        _check_length(contents)
    elif not all(map(_is_comment, lines[: min(keys)])):  # else an old key would go on writing unnoticed
        raise QueryError("the key file does not begin with a key for these backups", "22023", hint=_MAKE_ONE)
    return [keys[at] for at in sorted(keys)]


def _lines(contents: bytes) -> tuple[list[int], list[bytes]]:
    """The numbers of the lines, and the lines. A key that was appended to a file without a last line end is one too."""
    numbers: list[int] = []
    lines: list[bytes] = []
    for number, line in enumerate(contents.splitlines(keepends=True), 1):
        key = None if _is_comment(line) else _KEY_LINE.search(line)
        parts = [line[: key.start()], key[0]] if key and key.start() else [line]
        numbers += [number] * len(parts)
        lines += parts
    return numbers, lines


def _further_key(line: bytes, number: int) -> Key:
    secret = line.rstrip() + b"\n"
    return Key(hashlib.sha256(secret).hexdigest()[:8], number, secret)


def _spans(lines: Sequence[bytes]) -> Iterator[tuple[int, int]]:
    """The runs of lines that may be the original key."""
    yield from ((at, at + 1) for at, line in enumerate(lines) if _KEY_LINE.fullmatch(line))
    for before, behind in product(range(_others(lines) + 1), range(_others(lines[::-1]) + 1)):
        if before + behind < len(lines):
            yield before, len(lines) - behind


def _others(lines: Sequence[bytes]) -> int:
    """How many of the first lines may be further keys and comments."""
    return len(list(takewhile(lambda line: _is_comment(line) or _KEY_LINE.fullmatch(line), lines[:_LINES_AROUND_MAX])))


def _spellings(secret: bytes) -> list[bytes]:
    """A copy of a key may have lost or gained its last line end, or lost its byte order mark."""
    bare = secret.rstrip(b"\r\n")
    ended = dict.fromkeys((secret, secret.removesuffix(b"\n"), bare + b"\n", bare, bare + b"\r\n"))
    return [mark + one for mark in (b"", BOM_UTF8) for one in ended]


def _is_comment(line: bytes) -> bool:
    line = line.removeprefix(BOM_UTF8)
    return not line.strip() or line.startswith(b"#")


def _check_length(contents: bytes) -> None:
    if len(contents) < KEY_BYTES_MIN:
        raise QueryError(f"the key file has {len(contents)} bytes, and needs {KEY_BYTES_MIN}", "22023", hint=_MAKE_ONE)
