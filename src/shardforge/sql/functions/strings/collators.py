"""The order of texts in a language, as the library ICU has it.

The system's library is loaded when it is first needed, as PostgreSQL's is. Stored data depends on its version only
where different texts are equal: indexes over these hold sort keys, and know by which version (`index_keys`). Other
indexes are in byte order.
"""

from __future__ import annotations

import ctypes
import mmap
from collections.abc import Callable
from functools import cache
from typing import Any, Final

from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import on_thread

_VERSIONS: Final = range(90, 49, -1)
NONDETERMINISTIC: Final = "="
"""The prefix of a nondeterministic locale, under which texts that the language does not tell apart are equal."""
_ROOM_PER_UNIT: Final = 4
"""Bytes of a key for each unit of UTF-16, which suffices for most texts."""


@cache
def _library() -> tuple[Any, str]:
    """(ICU's part for languages, the suffix of its functions' names). Raises: 0A000."""
    for version in _VERSIONS:
        try:
            return ctypes.CDLL(f"libicui18n.so.{version}"), f"_{version}"
        except OSError:
            continue
    try:
        return ctypes.CDLL("/usr/lib/libicucore.dylib"), ""
    except OSError:
        raise QueryError(
            "the order of a language takes the library ICU, which this system does not have",
            "0A000",
            hint='Install it (Debian: libicu72), or sort by COLLATE "C".',
        ) from None


@cache
def _collator(locale: str) -> ctypes.c_void_p:
    library, suffix = _library()
    open_collator = getattr(library, f"ucol_open{suffix}")
    open_collator.restype = ctypes.c_void_p
    status = ctypes.c_int(0)
    collator = ctypes.c_void_p(open_collator(locale.encode(), ctypes.byref(status)))
    if status.value > 0 or not collator:
        raise QueryError(f'could not open collator for locale "{locale}"', "XX000")
    return collator


def rules_version(locale: str) -> str:
    """The version of the rules of a language, as PostgreSQL writes it. Raises: 0A000."""
    library, suffix = _library()
    found = (ctypes.c_uint8 * 4)()
    getattr(library, f"ucol_getVersion{suffix}")(_collator(locale), found)
    numbers = list(found)
    while len(numbers) > 2 and not numbers[-1]:
        numbers.pop()
    return ".".join(map(str, numbers))


@cache
def collation_key(locale: str) -> Callable[[str], bytes]:
    """A function from texts to sort keys in the language's order. Equal keys mean equal texts. Raises: 0A000."""
    library, suffix = _library()
    is_nondeterministic = locale.startswith(NONDETERMINISTIC)
    collator = _collator(locale.removeprefix(NONDETERMINISTIC))
    key_of = getattr(library, f"ucol_getSortKey{suffix}")
    key_of.argtypes = (ctypes.c_void_p, ctypes.c_char_p, ctypes.c_int32, ctypes.c_char_p, ctypes.c_int32)
    key_of.restype = ctypes.c_int32

    def into_map(units: bytes, size: int) -> tuple[mmap.mmap, int]:
        """ctypes lets the interpreter go during a call. Fresh pages of a map cost nothing until the library writes."""
        room = mmap.mmap(-1, size)
        made = (ctypes.c_char * size).from_buffer(room)
        return room, on_thread(key_of, collator, units, len(units) // 2, made, size)

    def long_key(text: str) -> bytes:
        units = sliced.joined([piece.encode("utf-16-le") for piece in sliced.slices(text, sliced.PIECE)])
        room, needed = into_map(units, len(units) // 2 * _ROOM_PER_UNIT)
        if needed > len(room):
            room, needed = into_map(units, needed)
        pieces = [bytes(piece) for piece in sliced.slices(memoryview(room)[:needed], sliced.PIECE)]
        return sliced.joined(pieces if is_nondeterministic else [*pieces, sliced.encoded(text)])

    def key(text: str) -> bytes:
        if len(text) > sliced.SMALL:
            return long_key(text)
        units = text.encode("utf-16-le")
        size = len(units) // 2 * _ROOM_PER_UNIT + 16
        made = ctypes.create_string_buffer(size)
        needed = key_of(collator, units, len(units) // 2, made, size)
        if needed > size:
            made = ctypes.create_string_buffer(needed)
            key_of(collator, units, len(units) // 2, made, needed)
        if is_nondeterministic:
            return made.raw[:needed]
        return made.raw[:needed] + text.encode()  # the library's part ends with its only zero byte

    return key


def index_keys(locale: str) -> str:
    """The key format of an index under a nondeterministic collation: the version of the rules, and the locale."""
    return f"{rules_version(locale.removeprefix(NONDETERMINISTIC))}{locale}"


def is_current(kept: str) -> bool:
    """Whether this system orders texts as an index does (`index_keys`)."""
    version, locale = kept.split(NONDETERMINISTIC, 1)
    return rules_version(locale) == version


@cache
def index_key(kept: str) -> Callable[[str], bytes]:
    """A function from texts to the keys of an index. Raises: 0A000 where this system has other rules."""
    version, locale = kept.split(NONDETERMINISTIC, 1)
    if not is_current(kept):
        raise QueryError(
            f'an index has the order of "{locale}" by version {version} of ICU\'s rules, and this system has version'
            f" {rules_version(locale)}",
            "0A000",
            hint="REINDEX the table once all nodes have the same version.",
        )
    return collation_key(NONDETERMINISTIC + locale)
