"""A growing text that moves to other memory in pieces, where `+=` would move it in one long turn (`turns`).

Python keeps all characters of a text in as many bytes as its widest needs. So `text += "é"` copies all of a text that
was ASCII, and an emoji makes it four times as large. And glibc copies a text that has outgrown a free part of its heap,
but never one that has pages of its own.
"""

from __future__ import annotations

import ctypes
from ctypes import POINTER, byref, c_int, c_ssize_t, c_uint32, c_void_p, py_object, pythonapi
from typing import Final

from shardforge.turns import breathe

ASCII: Final = 0x7F
_LATIN1: Final = 0xFF
_PLANE: Final = 0xFFFF
_ALL: Final = 0x10FFFF
_AT_ONCE: Final = 1 << 18
"""Characters."""
LONG: Final = 1 << 21
"""A text of so many characters gets pages of its own."""
_ROOM: Final = 1 << 27
"""Characters for which the heap has no free part. Their pages are given back before they are touched."""

_new = ctypes.PYFUNCTYPE(c_void_p, c_ssize_t, c_uint32)(("PyUnicode_New", pythonapi))
_copy = ctypes.PYFUNCTYPE(c_ssize_t, c_void_p, c_ssize_t, py_object, c_ssize_t, c_ssize_t)(
    ("PyUnicode_CopyCharacters", pythonapi)
)
_resize = ctypes.PYFUNCTYPE(c_int, POINTER(c_void_p), c_ssize_t)(("PyUnicode_Resize", pythonapi))
_release = ctypes.PYFUNCTYPE(None, c_void_p)(("Py_DecRef", pythonapi))


def width(text: str) -> int:
    """The last code point that takes as much room as the text's widest character."""
    if text.isascii():
        return ASCII
    try:
        text.encode("latin-1")
    except UnicodeEncodeError:
        return _PLANE if len(text.encode("utf-16-le", "surrogatepass")) == 2 * len(text) else _ALL
    return _LATIN1


def moved(text: str, piece: str, widest: int) -> str:
    """`text + piece`, where the piece is short, and the greater `width` of the two is `widest`."""
    length = len(text) + len(piece)
    room = length if length < LONG else max(length, _ROOM)
    made = c_void_p(_new(room, widest))  # an address: a text that Python refers to cannot be filled
    try:
        _resize(byref(made), length)
        for at in range(0, len(text), _AT_ONCE):
            _copy(made, at, text, at, min(_AT_ONCE, len(text) - at))
            breathe()
        _copy(made, len(text), piece, 0, len(piece))
        whole: str = ctypes.cast(made, py_object).value
        return whole
    finally:
        _release(made)
