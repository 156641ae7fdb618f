"""hstore, a map from text keys to text values. It is stored as pairs, with shorter keys first.

Source: PostgreSQL 15, contrib/hstore/hstore_io.c.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from operator import itemgetter
from typing import Any, Final

from shardforge.encoding.json_texts import json_string
from shardforge.encoding.storedtypes import StoredForm
from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.chunks import CHUNK, frozen
from shardforge.scheduler.yielding import each, parts, yield_point
from shardforge.sql.types import oids
from shardforge.sql.types.array import in_quotes
from shardforge.sql.types.base import Codec, Receive, Send, TypeSettings, bad_binary, cut_short, plain
from shardforge.sql.types.encodings import text_receiver, text_sender
from shardforge.sql.types.json.codecs import ordered_object
from shardforge.sql.types.json.long_trees import list_of
from shardforge.sql.types.tokens import TokenPattern, group_of, skip_blanks
from shardforge.storage.rows.valuecodec import json_tree

type Hstore = Sequence[tuple[str, str | None]]
"""A `frozen` sequence of pairs, in jsonb key order."""

_QUOTED: Final = r'"((?:[^"\\]++|\\.)*)"'
_KEY: Final = TokenPattern(rf"\s*(?:{_QUOTED}|((?:[^\s=\\]|\\.)(?:[^\s=\\]++|\\.)*))\s*", re.DOTALL | re.ASCII)
_VALUE: Final = TokenPattern(rf"\s*(?:{_QUOTED}|((?:[^\s,\\]|\\.)(?:[^\s,\\]++|\\.)*))\s*", re.DOTALL | re.ASCII)
_ESCAPE: Final = TokenPattern(r"\\(.)", re.DOTALL)
_NUMBER: Final = struct.Struct("!i")


def hstore_of(pairs: Iterable[tuple[str, str | None]]) -> Hstore:
    """Build an hstore from pairs. If a key is duplicated, the first pair wins."""
    given = list_of(pairs)
    given.reverse()
    return frozen(ordered_object(given).items())


def _syntax_error(text: str, at: int) -> QueryError:
    if at >= len(text):
        return QueryError("Unexpected end of string", "22P02")
    return QueryError(f'Syntax error near "{text[at]}" at position {at}', "22P02")


def _part(found: re.Match[str]) -> str:
    return _ESCAPE.sub(itemgetter(1), group_of(found, 2 if found.start(1) < 0 else 1))


def parse_hstore(text: str) -> Hstore:
    """Parse a literal such as `a=>1, "b c"=>NULL`. Raises: 22P02."""
    return hstore_of(_pairs(text))


def _pairs(text: str) -> Iterator[tuple[str, str | None]]:
    at = skip_blanks(text, 0)
    while at < len(text):
        yield_point()
        key = _KEY.match(text, at)
        if key is None:
            raise _syntax_error(text, len(text) if text[at] == '"' else at)
        if not text.startswith("=>", key.end()):
            raise _syntax_error(text, key.end() + text.startswith("=", key.end()))
        value = _VALUE.match(text, key.end() + 2)
        if value is None:
            raise _syntax_error(text, len(text))
        is_null = value.end(2) - value.start(2) == len("null") and value[2].lower() == "null"
        yield _part(key), None if is_null else _part(value)
        at = value.end()
        if at < len(text) and text[at] != ",":
            raise _syntax_error(text, at)
        at = skip_blanks(text, at + 1)


def _quoted(text: str) -> str:
    return in_quotes(text) if len(text) <= sliced.STRETCH else sliced.quoted(text, in_quotes)


def format_hstore(value: Hstore) -> str:
    """Format an hstore, always quoting keys and values."""
    pairs = frozen(f"{_quoted(key)}=>{'NULL' if item is None else _quoted(item)}" for key, item in each(value))
    return sliced.enclosed("", pairs, ", ", "")


def _receiver(settings: TypeSettings) -> Receive:
    read = text_receiver(settings)

    def pairs(data: bytes) -> Iterator[tuple[str, str | None]]:
        at = 0

        def part() -> bytes | None:
            nonlocal at
            if len(data) < at + 4:
                raise cut_short()
            (length,) = _NUMBER.unpack_from(data, at)
            at += 4 + max(length, 0)
            if len(data) < at:
                raise cut_short()
            return None if length < 0 else data[at - length : at]

        if len(data) < 4:
            raise cut_short()
        (count,) = _NUMBER.unpack_from(data)
        at = 4
        for _ in each(range(count)):
            key, item = part(), part()
            if key is None:
                raise QueryError("null value not allowed for hstore key", "22004")
            yield read(key), None if item is None else read(item)
        if at != len(data):
            raise bad_binary()

    return lambda data: hstore_of(pairs(data))


def _sender(settings: TypeSettings) -> Send:
    write = text_sender(settings)

    def send(value: Hstore) -> bytes:
        pieces = [_NUMBER.pack(len(value))]
        for batch in sliced.slices(value, CHUNK):
            parts: list[bytes] = []
            for text in chain.from_iterable(batch):
                data = b"" if text is None else write(text)
                parts += (_NUMBER.pack(-1 if text is None else len(data)), data)
            pieces.append(sliced.joined(parts))
        return sliced.joined(pieces)

    return send


def _json_text(pairs: Any) -> str:
    """An hstore as JSON. Rows store this text, and it sorts in the same order as the values."""
    texts: list[str] = []
    for part in parts(pairs):
        some = [f"[{json_string(key)}, {'null' if item is None else json_string(item)}]" for key, item in part]
        texts.append(sliced.enclosed("", some, ", ", ""))
    return sliced.enclosed("[", texts, ", ", "]")


def _encode(pairs: Any) -> bytes:
    return sliced.encoded(_json_text(pairs))


_STORED: Final = StoredForm("hstore", _encode, lambda data: frozen(map(tuple, json_tree(data))), key=_encode)
CODECS = (
    Codec(
        oids.HSTORE, plain(parse_hstore), plain(format_hstore), _receiver, _sender, sort_key=_json_text, stored=_STORED
    ),
)
