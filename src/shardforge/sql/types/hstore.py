"""hstore: texts by names. A value is its pairs, shorter names first.

Source: PostgreSQL 15, contrib/hstore/hstore_io.c.
"""

from __future__ import annotations

import json
import re
import struct
from collections.abc import Iterable
from operator import itemgetter
from typing import Final, TypeAlias

from shardforge import copies
from shardforge.errors import QueryError
from shardforge.sql.types import oids
from shardforge.sql.types.array import in_quotes
from shardforge.sql.types.base import Codec, Receive, Send, TypeSettings, bad_binary, cut_short, plain
from shardforge.sql.types.encodings import text_receiver, text_sender
from shardforge.sql.types.tokens import TokenPattern
from shardforge.sql.types.values import in_order
from shardforge.turns import breathe, each

Hstore: TypeAlias = tuple[tuple[str, str | None], ...]

_QUOTED: Final = r'"((?:[^"\\]++|\\.)*)"'
_KEY: Final = TokenPattern(rf"\s*(?:{_QUOTED}|((?:[^\s=\\]|\\.)(?:[^\s=\\]++|\\.)*))\s*", re.DOTALL)
_VALUE: Final = TokenPattern(rf"\s*(?:{_QUOTED}|((?:[^\s,\\]|\\.)(?:[^\s,\\]++|\\.)*))\s*", re.DOTALL)
_SPACE: Final = re.compile(r"\s*+")
_ESCAPE: Final = TokenPattern(r"\\(.)", re.DOTALL)
_NUMBER: Final = struct.Struct("!i")


def hstore_of(pairs: Iterable[tuple[str, str | None]]) -> Hstore:
    """The value with these pairs; of those with the same name, the first counts."""
    found: dict[str, str | None] = {}
    for key, value in pairs:
        found.setdefault(key, value)
        breathe()
    return tuple(in_order(found.items(), lambda pair: (len(raw := pair[0].encode()), raw)))


def _broken(text: str, at: int) -> QueryError:
    if at >= len(text):
        return QueryError("Unexpected end of string", "22P02")
    return QueryError(f'Syntax error near "{text[at]}" at position {at}', "22P02")


def _behind_space(text: str, at: int) -> int:
    found = _SPACE.match(text, at)
    assert found is not None, "an empty run always matches"
    return found.end()


def _part(found: re.Match[str]) -> str:
    return _ESCAPE.sub(itemgetter(1), found[2] if found[1] is None else found[1])


def parse_hstore(text: str) -> Hstore:
    """`a=>1, "b c"=>NULL`. Raises: 22P02."""
    pairs: list[tuple[str, str | None]] = []
    at = _behind_space(text, 0)
    while at < len(text):
        breathe()
        key = _KEY.match(text, at)
        if key is None:
            raise _broken(text, len(text) if text[at] == '"' else at)
        if not text.startswith("=>", key.end()):
            raise _broken(text, key.end() + text.startswith("=", key.end()))
        value = _VALUE.match(text, key.end() + 2)
        if value is None:
            raise _broken(text, len(text))
        is_null = value[1] is None and value[2].lower() == "null"
        pairs.append((_part(key), None if is_null else _part(value)))
        at = value.end()
        if at < len(text) and text[at] != ",":
            raise _broken(text, at)
        at = _behind_space(text, at + 1)
    return hstore_of(pairs)


def _quoted(text: str) -> str:
    return in_quotes(text) if len(text) <= copies.STRETCH else copies.quoted(text, in_quotes)


def format_hstore(value: Hstore) -> str:
    """Names and texts always in quotes."""
    pairs = [f"{_quoted(key)}=>{'NULL' if item is None else _quoted(item)}" for key, item in each(value)]
    return copies.enclosed("", pairs, ", ", "")


def _receiver(settings: TypeSettings) -> Receive:
    read = text_receiver(settings)

    def receive(data: bytes) -> Hstore:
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
        pairs = []
        for _ in each(range(count)):
            key, item = part(), part()
            if key is None:
                raise QueryError("null value not allowed for hstore key", "22004")
            pairs.append((read(key), None if item is None else read(item)))
        if at != len(data):
            raise bad_binary()
        return hstore_of(pairs)

    return receive


def _sender(settings: TypeSettings) -> Send:
    write = text_sender(settings)

    def send(value: Hstore) -> bytes:
        parts = [_NUMBER.pack(len(value))]
        for text in (text for pair in value for text in pair):
            data = b"" if text is None else write(text)
            parts += (_NUMBER.pack(-1 if text is None else len(data)), data)
        return b"".join(parts)

    return send


def _sort_key(value: Hstore) -> str:
    """As keys have it (`shardforge.keys`)."""
    return json.dumps(value, ensure_ascii=False)


CODECS = (Codec(oids.HSTORE, plain(parse_hstore), plain(format_hstore), _receiver, _sender, sort_key=_sort_key),)
