"""tsvector and tsquery.

A tsvector is its lexemes in order, each with its places: four times the position, and the weight (3 for A to 0 for D).
A tsquery is kept as PostgreSQL writes it, and taken apart when it is used.
Source: PostgreSQL 15, src/backend/utils/adt/{tsvector,tsvector_parser,tsquery}.c.
"""

from __future__ import annotations

import json
import re
import struct
from collections import deque
from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import Final, NamedTuple, TypeAlias

from shardforge.errors import QueryError
from shardforge.sql.types import oids
from shardforge.sql.types.base import Codec, Receive, Send, TypeSettings, bad_binary, plain
from shardforge.sql.types.encodings import text_receiver, text_sender
from shardforge.sql.types.strings import same
from shardforge.sql.types.tokens import TokenPattern
from shardforge.turns import breathe, each

TsVector: TypeAlias = tuple[tuple[str, tuple[int, ...]], ...]

WEIGHTS: Final = "DCBA"
POSITION_MAX: Final = 16383
PLACES_MAX: Final = 255
"""Of one lexeme."""
LEXEME_BYTES_MAX: Final = 2046
VECTOR_BYTES_MAX: Final = 1_048_575
"""Of lexemes and their places, as PostgreSQL stores them."""
FEW: Final = VECTOR_BYTES_MAX // (LEXEME_BYTES_MAX + 2 * PLACES_MAX + 2)
"""So many lexemes always fit."""
_WORD_AHEAD: Final = TokenPattern(r"\s*+\S")
_LEXEME: Final = TokenPattern(
    r"\s*(?:'((?:[^'\\]++|''|\\.)*)'|((?:[^\s':\\]|\\.)(?:[^\s:\\]++|\\.)*|:(?=\S)(?:[^\s\\]++|\\.)*))", re.DOTALL
)
_PLACES: Final = TokenPattern(r":(\d+[Dd]*[ABCabc*]?(?:,\d+[Dd]*[ABCabc*]?)*)(?=\s|\Z)")
_ESCAPED: Final = TokenPattern(r"\\(.)|''", re.DOTALL)


def _plain(text: str) -> str:
    return _ESCAPED.sub(lambda found: found[1] or "'", text)


def quoted(lexeme: str) -> str:
    """A lexeme as both types write it."""
    return "'" + lexeme.replace("\\", "\\\\").replace("'", "''") + "'"


def vector_of(places: Iterable[tuple[str, Iterable[int]]]) -> TsVector:
    """The vector of lexemes with their places; of a position with two weights, the higher one counts."""
    found: dict[str, dict[int, int]] = {}
    for lexeme, given in places:
        breathe()
        known = found.setdefault(lexeme, {})
        for place in given:
            known[place >> 2] = max(place & 3, known.get(place >> 2, 0))
    vector = tuple(
        (lexeme, tuple(position << 2 | known[position] for position in sorted(known)[:PLACES_MAX]))
        for lexeme, known in each(sorted(found.items()))
    )
    if len(vector) > FEW:
        _check_size(sum(_stored_size(lexeme, places) for lexeme, places in each(vector)))
    return vector


def _stored_size(lexeme: str, places: tuple[int, ...]) -> int:
    size = len(lexeme.encode())
    return size + size % 2 + 2 + 2 * len(places) if places else size


def _check_size(size: int) -> None:
    if size > VECTOR_BYTES_MAX:
        raise QueryError(f"string is too long for tsvector ({size} bytes, max {VECTOR_BYTES_MAX} bytes)", "54000")


def parse_vector(text: str) -> TsVector:
    """`'fat cat':1A,2 dog`. Raises: 42601."""
    found: list[tuple[str, list[int]]] = []
    at = total = 0
    while _WORD_AHEAD.match(text, at):
        breathe()
        lexeme = _LEXEME.match(text, at)
        if lexeme is None:
            raise QueryError(f'syntax error in tsvector: "{text}"', "42601")
        at = lexeme.end()
        places: list[int] = []
        if text.startswith(":", at):
            given = _PLACES.match(text, at)
            if given is None:
                raise QueryError(f'syntax error in tsvector: "{text}"', "42601")
            at = given.end()
            places = [_place(part, text) for part in given[1].split(",")]
        word = _plain(lexeme[2] if lexeme[1] is None else lexeme[1])
        if not word:
            raise QueryError(f'syntax error in tsvector: "{text}"', "42601")
        size = len(word.encode())
        if size > LEXEME_BYTES_MAX:
            raise QueryError(f"word is too long ({size} bytes, max {LEXEME_BYTES_MAX} bytes)", "54000")
        _check_size(total)
        total += size
        found.append((word, places))
    return vector_of(found)


def _place(part: str, text: str) -> int:
    number = int(part.rstrip("ABCDabcd*"))
    if number == 0:
        raise QueryError(f'wrong position info in tsvector: "{text}"', "42601")
    # PostgreSQL reads a star as the weight A.
    weight = 0 if part[-1].isdigit() else WEIGHTS.index(part[-1].upper().replace("*", "A"))
    return min(number, POSITION_MAX) << 2 | weight


def format_vector(value: TsVector) -> str:
    """Lexemes in quotes, places behind them; D is not written."""
    parts = []
    for lexeme, places in value:
        shown = ",".join([f"{place >> 2}{WEIGHTS[place & 3] if place & 3 else ''}" for place in places])
        parts.append(f"{quoted(lexeme)}:{shown}" if shown else quoted(lexeme))
    return " ".join(parts)


# ---------------------------------------------------------------- queries


class Word(NamedTuple):
    """A lexeme to find. `weights`: bit 3 for A to bit 0 for D, 0 for any; `prefix`: or one that begins so."""

    lexeme: str
    weights: int = 0
    prefix: bool = False


class Not(NamedTuple):
    """No match of the other."""

    arg: Query


class Both(NamedTuple):
    """`&`, `|`, or `<n>` for a phrase with a distance."""

    op: str
    left: Query
    right: Query
    distance: int = 0


Query: TypeAlias = Word | Not | Both

_TOKEN: Final = TokenPattern(
    r"\s*(?:([&|!()])|<(-|\d+)>|(?:'((?:[^'\\]++|''|\\.)*)'|((?:[^\s'&|!()<:\\]|\\.)(?:[^\s&|!()<:\\]++|\\.)*))"
    r"(?::([*ABCDabcd]*))?)",
    re.DOTALL,
)
_PRIORITY: Final = {"|": 1, "&": 2, "<>": 3}

Operand: TypeAlias = Callable[[str, int, bool], Query]
"""(word, weights, prefix) -> what stands for it."""


def read_query(text: str, operand: Operand) -> Query | None:
    """A query, its words put through `operand`. Raises: 42601."""
    tokens: deque[tuple[str | None, ...]] = deque()
    at = 0
    while _WORD_AHEAD.match(text, at):
        breathe()
        found = _TOKEN.match(text, at)
        if found is None:
            raise QueryError(f'syntax error in tsquery: "{text}"', "42601")
        tokens.append(found.groups())
        at = found.end()
    if not tokens:
        return None
    end: tuple[str | None, ...] = (None,) * 5
    tokens.append(end)

    def unary() -> Query:
        breathe()
        sign, distance, in_quotes, word, flags = tokens.popleft()
        if sign == "!":
            return Not(unary())
        if sign == "(":
            inner = binary(1)
            if tokens.popleft()[0] != ")":
                raise QueryError(f'syntax error in tsquery: "{text}"', "42601")
            return inner
        given = word if in_quotes is None else in_quotes
        if given is None:
            tokens.appendleft(end)
            del distance
            raise QueryError(f'no operand in tsquery: "{text}"', "42601")
        flags = flags or ""
        weights = sum(1 << WEIGHTS.index(flag) for flag in set(flags.upper()) - {"*"})
        return operand(_plain(given), weights, "*" in flags)

    def binary(lowest: int) -> Query:
        left = unary()
        while True:
            sign, distance = tokens[0][:2]
            op = "<>" if distance is not None else sign
            if op not in _PRIORITY or _PRIORITY[op] < lowest:
                return left
            tokens.popleft()
            right = binary(_PRIORITY[op] + 1)
            steps = 1 if distance == "-" else int(distance or 0)
            if steps > POSITION_MAX:
                raise QueryError(
                    f"distance in phrase operator must be an integer value between zero and {POSITION_MAX} inclusive",
                    "22023",
                )
            left = Both(op, left, right, steps)

    tree = binary(1)
    if len(tokens) != 1:
        raise QueryError(f'syntax error in tsquery: "{text}"', "42601")
    return tree


def format_query(tree: Query | None, outer: int = 0, *, right_of_phrase: bool = False) -> str:
    """The query as PostgreSQL writes it."""
    if tree is None:
        return ""
    if isinstance(tree, Word):
        flags = "*" * tree.prefix + "".join(w for w in "ABCD" if tree.weights >> WEIGHTS.index(w) & 1)
        return f"{quoted(tree.lexeme)}:{flags}" if flags else quoted(tree.lexeme)
    if isinstance(tree, Not):
        inner = format_query(tree.arg, 4)
        return f"!{inner}"
    own = _PRIORITY[tree.op]
    op = tree.op if tree.op != "<>" else "<->" if tree.distance == 1 else f"<{tree.distance}>"
    left = format_query(tree.left, own)
    right = format_query(tree.right, own, right_of_phrase=tree.op == "<>")
    text = f"{left} {op} {right}"
    return f"( {text} )" if own < outer or (tree.op == "<>" and right_of_phrase) else text


@lru_cache(maxsize=1024)
def parse_query(text: str) -> Query | None:
    """A tsquery's text as a tree; None for the empty one."""
    return read_query(text, Word)


# ---------------------------------------------------------------- binary forms


def _vector_receiver(settings: TypeSettings) -> Receive:
    read = text_receiver(settings)

    def receive(data: bytes) -> TsVector:
        try:
            (count,) = struct.unpack_from("!i", data)
            at, found = 4, []
            for _ in range(count):
                end = data.index(b"\0", at)
                (places,) = struct.unpack_from("!H", data, end + 1)
                raw = struct.unpack_from(f"!{places}H", data, end + 3)
                found.append((read(data[at:end]), [(place & POSITION_MAX) << 2 | place >> 14 for place in raw]))
                at = end + 3 + 2 * places
        except (struct.error, ValueError):
            raise bad_binary() from None
        return vector_of(found)

    return receive


def _vector_sender(settings: TypeSettings) -> Send:
    write = text_sender(settings)

    def send(value: TsVector) -> bytes:
        parts = [struct.pack("!i", len(value))]
        for lexeme, places in value:
            raw = [(place & 3) << 14 | place >> 2 for place in places]
            parts.append(write(lexeme) + b"\0" + struct.pack(f"!H{len(raw)}H", len(raw), *raw))
        return b"".join(parts)

    return send


_CODES: Final = {"!": 1, "&": 2, "|": 3, "<>": 4}


def _query_sender(settings: TypeSettings) -> Send:
    write = text_sender(settings)

    def items(tree: Query) -> list[bytes]:
        if isinstance(tree, Word):
            return [struct.pack("!BBB", 1, tree.weights, tree.prefix) + write(tree.lexeme) + b"\0"]
        if isinstance(tree, Not):
            return [struct.pack("!BB", 2, 1), *items(tree.arg)]
        head = struct.pack("!BB", 2, _CODES[tree.op]) + (struct.pack("!H", tree.distance) if tree.op == "<>" else b"")
        return [head, *items(tree.right), *items(tree.left)]

    def send(value: str) -> bytes:
        tree = parse_query(value)
        made = [] if tree is None else items(tree)
        return struct.pack("!i", len(made)) + b"".join(made)

    return send


def _query_receiver(settings: TypeSettings) -> Receive:
    read = text_receiver(settings)

    def receive(data: bytes) -> str:
        at = 4

        def item() -> Query:
            nonlocal at
            kind = data[at]
            if kind == 1:
                end = data.index(b"\0", at + 3)
                word = Word(read(data[at + 3 : end]), data[at + 1], bool(data[at + 2]))
                at = end + 1
                return word
            code = data[at + 1]
            at += 2
            if code == 1:
                return Not(item())
            distance = 0
            if code == 4:
                (distance,) = struct.unpack_from("!H", data, at)
                at += 2
            op = next(op for op, number in _CODES.items() if number == code)
            right = item()
            return Both(op, item(), right, distance)

        try:
            (count,) = struct.unpack_from("!i", data)
            return format_query(item() if count else None)
        except (struct.error, ValueError, IndexError, StopIteration):
            raise bad_binary() from None

    return receive


def _sort_key(value: TsVector) -> str:
    """As keys have it (`shardforge.keys`)."""
    return json.dumps(value, ensure_ascii=False)


CODECS = (
    Codec(
        oids.TSVECTOR, plain(parse_vector), plain(format_vector), _vector_receiver, _vector_sender, sort_key=_sort_key
    ),
    Codec(
        oids.TSQUERY, plain(lambda text: format_query(parse_query(text))), plain(same), _query_receiver, _query_sender
    ),
)
