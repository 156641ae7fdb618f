"""Sort keys and case mapping using the ICU library.

Several ICU libraries may be present: the one in the pinned wheel, and system libraries with which older indexes were
built. All are called through their C interface, so the same code handles them. Each is loaded on first use.
"""

from __future__ import annotations

import codecs
import ctypes
import hashlib
import mmap
import string
import struct
from collections.abc import Callable, Iterator
from functools import cache
from importlib import import_module
from itertools import chain, product
from typing import Any, Final, NamedTuple

from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import on_thread

PINNED_VERSION: Final = "77.1"
"""The ICU version in the wheel that pyproject.toml pins. Stored keys depend on it: see docs/internals/collations.md."""
_SYSTEM_FILES: Final = {f"libicui18n.so.{major}": f"_{major}" for major in range(90, 49, -1)} | {
    "/usr/lib/libicucore.dylib": ""
}
"""Maps each candidate system library to the suffix of its function names."""
_KEY_BYTES_PER_UNIT: Final = 4
"""The key bytes to allocate per UTF-16 code unit, which is enough for most texts."""
_GROWTH_MAX: Final = 3
"""Case conversion increases the number of code units by at most this factor."""


class Library(NamedTuple):
    """A loaded ICU library, and the suffix of its function names."""

    loaded: ctypes.CDLL
    suffix: str

    def function(self, name: str) -> Any:
        """Look up a function of the library."""
        return getattr(self.loaded, name + self.suffix)


@cache
def pinned() -> Library | None:
    """Return the library that is installed with this release, or None on a platform without it."""
    try:
        module = import_module("icu._icu_")
    except ImportError:  # the platform has no wheel
        return None
    if module.ICU_VERSION != PINNED_VERSION:  # a different build of that module, which uses the system's library
        return None
    return Library(ctypes.CDLL(module.__file__), f"_{PINNED_VERSION.split('.')[0]}")


@cache
def _of_system(file: str) -> Library | None:
    try:
        library = Library(ctypes.CDLL(file), _SYSTEM_FILES[file])
        library.function("ucol_open")
    except OSError, AttributeError:  # not installed, or built with different function names
        return None
    return library


def libraries() -> Iterator[Library]:
    """Yield the libraries available on this node: the pinned one, then the system's from newest to oldest."""
    return filter(None, chain([pinned()], map(_of_system, _SYSTEM_FILES)))


def preferred() -> Library:
    """Return the library that is used for queries and for new keys. Raises: 0A000."""
    for library in libraries():
        return library
    raise QueryError(
        "this collation requires the ICU library, which is not installed on this system",
        "0A000",
        hint='Install it (Debian: libicu72), or sort by COLLATE "C".',
    )


@cache
def _collator(library: Library, locale: str) -> ctypes.c_void_p:
    open_collator = library.function("ucol_open")
    open_collator.restype = ctypes.c_void_p
    status = ctypes.c_int(0)
    collator = ctypes.c_void_p(open_collator(locale.encode(), ctypes.byref(status)))
    if status.value > 0 or not collator:
        raise QueryError(f'could not open collator for locale "{locale}"', "22023")
    return collator


def rules_version(library: Library, locale: str) -> str:
    """Return the version of a locale's collation rules, in PostgreSQL's format. Raises: 22023."""
    found = (ctypes.c_uint8 * 4)()
    library.function("ucol_getVersion")(_collator(library, locale), found)
    numbers = list(found)
    while len(numbers) > 2 and not numbers[-1]:
        numbers.pop()
    return ".".join(map(str, numbers))


def has_rules(library: Library, locale: str, version: str) -> bool:
    """Whether a library supports a locale with collation rules of this version."""
    try:
        return rules_version(library, locale) == version
    except QueryError:
        return False


def _sample() -> bytes:
    """Return a UTF-16 text whose sort key exposes a library's weights.

    It must never change, because digests of its keys are stored. It contains all characters of the first two planes,
    and the pairs that languages most often treat as a single letter.
    """
    points = [*range(1, 0xD800), *range(0xE000, 0x20000)]
    characters = struct.pack(f"<{len(points)}I", *points).decode("utf-32-le")
    followers = string.ascii_lowercase + "".join(map(chr, range(0x300, 0x330)))
    return " ".join([characters, *map("".join, product(string.ascii_letters, followers))]).encode("utf-16-le")


def _key_of(library: Library) -> Any:
    function = library.function("ucol_getSortKey")
    function.argtypes = (ctypes.c_void_p, ctypes.c_char_p, ctypes.c_int32, ctypes.c_char_p, ctypes.c_int32)
    return function


@cache
def digest(library: Library, locale: str) -> str:
    """Return a decimal fingerprint that differs if two libraries' keys for a locale differ. Raises: 22023."""
    collator, key_of, units = _collator(library, locale), _key_of(library), _sample()
    key = ctypes.create_string_buffer(key_of(collator, units, len(units) // 2, None, 0))
    key_of(collator, units, len(units) // 2, key, len(key))
    return str(int.from_bytes(hashlib.sha256(key.raw).digest()[:8], "big"))


def _to_utf16(text: str) -> bytes:
    return sliced.joined([piece.encode("utf-16-le") for piece in sliced.slices(text, sliced.PIECE)])


def _room(size: int) -> Any:
    """Allocate a buffer for a long result. Fresh mmap pages cost nothing until the library writes to them."""
    return (ctypes.c_char * size).from_buffer(mmap.mmap(-1, size))


def key_function(library: Library, locale: str, *, deterministic: bool) -> Callable[[str], bytes]:
    """Return a function from texts to the library's sort keys. Raises: 22023.

    A library key ends with its only zero byte. If `deterministic` is set, the text's bytes are appended to it.
    """
    collator, key_of = _collator(library, locale), _key_of(library)

    def long_key(text: str) -> bytes:
        units = _to_utf16(text)
        room, needed = b"", len(units) // 2 * _KEY_BYTES_PER_UNIT
        while needed > len(room):
            room = _room(needed)
            needed = on_thread(key_of, collator, units, len(units) // 2, room, len(room))
        pieces = [bytes(piece) for piece in sliced.slices(memoryview(room)[:needed], sliced.PIECE)]
        return sliced.joined([*pieces, sliced.encoded(text)] if deterministic else pieces)

    def key(text: str) -> bytes:
        if len(text) > sliced.SMALL:
            return long_key(text)
        units = text.encode("utf-16-le")
        size = len(units) // 2 * _KEY_BYTES_PER_UNIT + 16
        buffer = ctypes.create_string_buffer(size)
        needed = key_of(collator, units, len(units) // 2, buffer, size)
        if needed > size:
            buffer = ctypes.create_string_buffer(needed)
            key_of(collator, units, len(units) // 2, buffer, needed)
        return buffer.raw[:needed] + text.encode() if deterministic else buffer.raw[:needed]

    return key


def has_dotless_i(locale: str) -> bool:
    """Whether a locale is Turkish or Azeri, the only ones with special case rules for ASCII letters."""
    return locale[:2].lower() in ("tr", "az") and not locale[2:3].isalpha()


def case_function(name: str, locale: str) -> Callable[[str], str]:
    """Return SQL's `lower`, `upper`, `initcap` or `casefold` for a locale. Raises: 0A000."""
    forms: dict[str, tuple[str, tuple[Any, ...], Callable[[str], str] | None]] = {
        "lower": ("u_strToLower", (locale.encode(),), str.lower),
        "upper": ("u_strToUpper", (locale.encode(),), str.upper),
        "initcap": ("u_strToTitle", (None, locale.encode()), None),
        "casefold": ("u_strFoldCase", (int(has_dotless_i(locale)),), str.lower),
    }
    symbol, options, of_ascii = forms[name]
    function, ascii_fast_path = preferred().function(symbol), None if has_dotless_i(locale) else of_ascii

    def convert(text: str) -> str:
        if ascii_fast_path is not None and text.isascii():
            return sliced.changed(text, ascii_fast_path)
        units, status, is_long = _to_utf16(text), ctypes.c_int(0), len(text) > sliced.STRETCH
        size = len(units) * _GROWTH_MAX + 2
        room = _room(size) if is_long else ctypes.create_string_buffer(size)
        arguments = room, size // 2, units, len(units) // 2, *options, ctypes.byref(status)
        count = on_thread(function, *arguments) if is_long else function(*arguments)
        if status.value > 0:
            raise QueryError(f"case conversion failed with ICU error {status.value}", "22023")
        return sliced.grown(codecs.iterdecode(sliced.slices(memoryview(room)[: 2 * count], sliced.PIECE), "utf-16-le"))

    return convert
