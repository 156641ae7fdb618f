"""A long text that is filled piece by piece, where `+=` would move it in one long turn (`turns`).

Python keeps all characters of a text in as many bytes as its widest needs. So `text += "é"` copies all of a text that
was ASCII. And glibc copies a text that has outgrown a free part of its heap, but never one that has pages of its own.
Room that is there before it is touched gets pages of two megabytes, which the kernel frees ten times as fast.
"""

from __future__ import annotations

import ctypes
from collections.abc import Iterable
from ctypes import POINTER, byref, c_int, c_ssize_t, c_uint32, c_void_p, py_object, pythonapi
from typing import Final

from shardforge.scheduler.yielding import yield_point

_ASCII: Final = 0x7F
_LATIN1: Final = 0xFF
_PLANE: Final = 0xFFFF
_ALL: Final = 0x10FFFF
_AT_ONCE: Final = 1 << 18
"""Characters."""
LONG: Final = 1 << 21
"""A text of so many characters gets pages of its own."""
_ROOM: Final = 1 << 27
"""Characters for which the heap has no free part. Pages that are not touched take no memory."""

_new = ctypes.PYFUNCTYPE(c_void_p, c_ssize_t, c_uint32)(("PyUnicode_New", pythonapi))
_copy = ctypes.PYFUNCTYPE(c_ssize_t, c_void_p, c_ssize_t, c_void_p, c_ssize_t, c_ssize_t)(
    ("PyUnicode_CopyCharacters", pythonapi)
)
_resize = ctypes.PYFUNCTYPE(c_int, POINTER(c_void_p), c_ssize_t)(("PyUnicode_Resize", pythonapi))
_release = ctypes.PYFUNCTYPE(None, c_void_p)(("Py_DecRef", pythonapi))


def _width(text: str) -> int:
    """The last code point that takes as much room as the text's widest character."""
    if text.isascii():
        return _ASCII
    try:
        text.encode("latin-1")
    except UnicodeEncodeError:
        return _PLANE if len(text.encode("utf-16-le", "surrogatepass")) == 2 * len(text) else _ALL
    return _LATIN1


def filled(pieces: Iterable[str]) -> str:
    """`"".join(pieces)`, where no piece is long."""
    length, room, widest = 0, _ROOM, _ASCII
    made = c_void_p(_new(room, widest))  # an address: a text that Python refers to cannot be filled
    try:
        for piece in pieces:
            while length + len(piece) > room:
                room *= 2
                _resize(byref(made), room)
            if (wider := _width(piece)) > widest:
                made, widest = _widened(made, length, room, wider), wider
            _copy(made, length, id(piece), 0, len(piece))
            length += len(piece)
        _resize(byref(made), length)
        whole: str = ctypes.cast(made, py_object).value
        return whole
    finally:
        _release(made)


def _widened(text: c_void_p, length: int, room: int, widest: int) -> c_void_p:
    """A wider text with the first characters of another, which is released unless this fails."""
    made = going = c_void_p(_new(room, widest))
    try:
        for at in range(0, length, _AT_ONCE):
            _copy(made, at, text, at, min(_AT_ONCE, length - at))
            yield_point()
        going = text
    finally:
        _release(going)
    return made
