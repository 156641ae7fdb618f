"""Wraps the few libpg_query functions that ShardForge calls, using ctypes.

The shared library comes from the `postgast` wheel. Its Python package is not imported here, because it loads protobuf.
Calls release the GIL and keep no state. Results are copied and freed immediately.

The library's scanner treats comments as tokens. It therefore misses multi-word phrases such as NOT IN, and string
continuations, if they contain a comment. A text that fails to parse must be retried with its comments blanked out.

Source: libpg_query 18, pg_query.h.
"""

from __future__ import annotations

import ctypes
import importlib.util
import sys
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

from shardforge.scheduler.sliced import PIECE
from shardforge.sql.parse.lexemes import without_comments

_FILE_NAMES = {"linux": "libpg_query.so", "darwin": "libpg_query.dylib", "win32": "pg_query.dll"}
_SHORT_TEXT = 50_000
"""Maximum size in bytes of a text whose tree is copied in one call. Such a tree has a few megabytes at most."""


class SyntaxFailure(NamedTuple):
    """PostgreSQL's message, and its 1-based position in characters (0 when unknown)."""

    message: str
    position: int


class _Error(ctypes.Structure):
    _fields_ = [
        ("message", ctypes.c_char_p),
        ("funcname", ctypes.c_char_p),
        ("filename", ctypes.c_char_p),
        ("lineno", ctypes.c_int),
        ("cursorpos", ctypes.c_int),
        ("context", ctypes.c_char_p),
    ]


class _ParseResult(ctypes.Structure):
    _fields_ = [
        ("parse_tree", ctypes.c_void_p),
        ("stderr_buffer", ctypes.c_char_p),
        ("error", ctypes.POINTER(_Error)),
    ]


class _Protobuf(ctypes.Structure):
    _fields_ = [("len", ctypes.c_size_t), ("data", ctypes.c_void_p)]


class _DeparseResult(ctypes.Structure):
    _fields_ = [("query", ctypes.c_char_p), ("error", ctypes.POINTER(_Error))]


class _FingerprintResult(ctypes.Structure):
    _fields_ = [
        ("fingerprint", ctypes.c_uint64),
        ("fingerprint_str", ctypes.c_char_p),
        ("stderr_buffer", ctypes.c_char_p),
        ("error", ctypes.POINTER(_Error)),
    ]


@cache
def _library() -> Any:
    spec = importlib.util.find_spec("postgast")
    assert spec is not None, "the postgast package is not installed"
    assert spec.origin is not None
    path = Path(spec.origin).parent / _FILE_NAMES[sys.platform]
    library = ctypes.CDLL(str(path))
    library.pg_query_parse.argtypes = [ctypes.c_char_p]
    library.pg_query_parse.restype = _ParseResult
    library.pg_query_free_parse_result.argtypes = [_ParseResult]
    library.pg_query_free_parse_result.restype = None
    library.pg_query_deparse_protobuf.argtypes = [_Protobuf]
    library.pg_query_deparse_protobuf.restype = _DeparseResult
    library.pg_query_free_deparse_result.argtypes = [_DeparseResult]
    library.pg_query_free_deparse_result.restype = None
    library.pg_query_normalize.argtypes = [ctypes.c_char_p]
    library.pg_query_normalize.restype = _DeparseResult  # it has the same fields
    library.pg_query_free_normalize_result.argtypes = [_DeparseResult]
    library.pg_query_free_normalize_result.restype = None
    library.pg_query_fingerprint.argtypes = [ctypes.c_char_p]
    library.pg_query_fingerprint.restype = _FingerprintResult
    library.pg_query_free_fingerprint_result.argtypes = [_FingerprintResult]
    library.pg_query_free_fingerprint_result.restype = None
    return library


def _failure(error: Any) -> SyntaxFailure:
    found = error.contents
    return SyntaxFailure((found.message or b"").decode("utf-8", "replace"), found.cursorpos)


def parse_json(text: bytes) -> bytes | SyntaxFailure:
    """The parse tree of a script as JSON."""
    library = _library()
    result = library.pg_query_parse(text)
    try:
        if result.error:
            return _failure(result.error)
        return ctypes.string_at(result.parse_tree) if len(text) <= _SHORT_TEXT else _copy_in_chunks(result.parse_tree)
    finally:
        library.pg_query_free_parse_result(result)


def normalize(text: str) -> str | None:
    """Replace a statement's constants by $1, $2 and so on, as pg_stat_statements does. None if it does not parse."""
    return _normalize(text) or _normalize(without_comments(text))


def _normalize(text: str) -> str | None:
    library = _library()
    result = library.pg_query_normalize(text.encode(errors="replace"))
    try:
        return None if result.error else str(result.query.decode(errors="replace"))
    finally:
        library.pg_query_free_normalize_result(result)


def fingerprint(text: str) -> int | None:
    """A hash of a statement that ignores its values and list lengths. None if it does not parse."""
    found = _fingerprint(text)
    return _fingerprint(without_comments(text)) if found is None else found


def _fingerprint(text: str) -> int | None:
    library = _library()
    result = library.pg_query_fingerprint(text.encode(errors="replace"))
    try:
        return None if result.error else int(result.fingerprint)
    finally:
        library.pg_query_free_fingerprint_result(result)


def _copy_in_chunks(address: int) -> bytes:
    """Copy a C string in chunks. It can have hundreds of megabytes, and a single copy would hold the GIL too long."""
    length = _library().strlen  # from libc, which the library links against
    length.argtypes, length.restype = [ctypes.c_void_p], ctypes.c_size_t
    end = address + length(address)
    return b"".join([ctypes.string_at(at, min(PIECE, end - at)) for at in range(address, end, PIECE)])


def deparse_protobuf(tree: bytes) -> str | SyntaxFailure:
    """The SQL text of a parse tree in protobuf form."""
    library = _library()
    data = ctypes.create_string_buffer(tree, len(tree))
    result = library.pg_query_deparse_protobuf(_Protobuf(len(tree), ctypes.cast(data, ctypes.c_void_p)))
    try:
        if result.error:
            return _failure(result.error)
        return bytes(result.query).decode("utf-8")
    finally:
        library.pg_query_free_deparse_result(result)
