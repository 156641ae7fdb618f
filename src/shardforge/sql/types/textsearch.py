"""The text search types tsvector and tsquery.

A tsvector is a sorted sequence of lexemes, each with its "places". A place is one occurrence of a lexeme, encoded as
the integer `position << 2 | weight`, with weights from 3 for A to 0 for D. A tsquery is stored as its canonical
PostgreSQL text, and is parsed when it is used.

Source: PostgreSQL 15, src/backend/utils/adt/{tsvector,tsvector_parser,tsquery,tsquery_op,tsquery_util}.c.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable, Iterable, Iterator, MutableMapping, Sequence
from functools import cache, lru_cache
from itertools import chain, starmap
from operator import itemgetter
from typing import Any, Final, NamedTuple

from shardforge.errors import QueryError, abridged
from shardforge.scheduler import sliced
from shardforge.scheduler.chunks import frozen, in_order
from shardforge.scheduler.hashtables import roomy
from shardforge.scheduler.yielding import ROWS, each, yield_point
from shardforge.sql.types import oids
from shardforge.sql.types.base import Codec, Receive, Send, TypeSettings, bad_binary, plain
from shardforge.sql.types.encodings import text_receiver, text_sender
from shardforge.sql.types.strings import same
from shardforge.sql.types.tokens import TokenPattern, group_of, with_wide_blanks

type TsVector = Sequence[tuple[str, tuple[int, ...]]]
"""A `frozen` sequence of (lexeme, occurrences) pairs, or a `LazyVector`."""

WEIGHTS: Final = "DCBA"
POSITION_MAX: Final = 16383
PLACES_MAX: Final = 255
"""The maximum number of positions per lexeme."""
LEXEME_BYTES_MAX: Final = 2046
VECTOR_BYTES_MAX: Final = 1_048_575
"""The maximum size of the lexemes and positions, as PostgreSQL stores them."""
FEW: Final = VECTOR_BYTES_MAX // (LEXEME_BYTES_MAX + 2 * PLACES_MAX + 2)
"""The number of lexemes that always fit in a tsvector."""
_WORD_AHEAD: Final = TokenPattern(with_wide_blanks(r"\s*+\S"))
_LEXEME: Final = TokenPattern(
    with_wide_blanks(
        r"\s*(?:'((?:[^'\\]++|''|\\.)*)'|((?:[^\s':\\]|\\.)(?:[^\s:\\]++|\\.)*|:(?=\S)(?:[^\s\\]++|\\.)*))"
    ),
    re.DOTALL,
)
_PLACES: Final = TokenPattern(with_wide_blanks(r":([\dABCDabcd*,]++)(?=\s|\Z)"))
_PLACE: Final = re.compile(with_wide_blanks(r"\d{1,4000}+[Dd]{0,4000}+[ABCabc*]?"))
"""One position with its weight. Python refuses to parse much longer numbers."""
_ESCAPED: Final = TokenPattern(r"\\(.)|''", re.DOTALL)


def _unescape(text: str) -> str:
    return _ESCAPED.sub(lambda found: found[1] or "'", text)


def quoted(lexeme: str) -> str:
    """Quote a lexeme for the text form of either type."""
    return "'" + lexeme.replace("\\", "\\\\").replace("'", "''") + "'"


def vector_of(places: Iterable[tuple[str, Iterable[int]]]) -> TsVector:
    """Build a vector from lexemes and their occurrences. If a position has two weights, the higher one wins."""
    found: MutableMapping[str, dict[int, int]] = {}
    for lexeme, given in places:
        yield_point()
        known = found.get(lexeme)
        if known is None:
            if len(found) > FEW:
                found = roomy(found)
            known = found[lexeme] = {}
        for place in given:
            known[place >> 2] = max(place & 3, known.get(place >> 2, 0))
    return within_limit(frozen((lexeme, _sorted_places(found[lexeme])) for lexeme in in_order(found, None)))


def vector_of_positions(words: Iterable[tuple[str, int]]) -> TsVector:
    """Build a vector from lexemes in position order, all with weight D. `words` must contain yield points."""
    found: MutableMapping[str, tuple[int, ...]] = {}
    for lexeme, position in words:
        place = min(position, POSITION_MAX) << 2
        known = found.get(lexeme)
        if known is None:
            if len(found) > FEW:
                found = roomy(found)
            found[lexeme] = (place,)
        elif known[-1] != place and len(known) < PLACES_MAX:
            found[lexeme] = (*known, place)
    return within_limit(frozen((lexeme, found[lexeme]) for lexeme in in_order(found)))


def distinct_places(places: Iterable[int]) -> tuple[int, ...]:
    """Sort and deduplicate a lexeme's occurrences (a few hundred at most), keeping each highest weight."""
    return _sorted_places({place >> 2: place & 3 for place in sorted(places)})


def within_limit(vector: TsVector) -> TsVector:
    """Check a vector's size, and return the vector. Raises: 54000 if it is too large."""
    if len(vector) > FEW or max(map(len, map(itemgetter(0), vector)), default=0) > LEXEME_BYTES_MAX:
        _check_size(sum(_stored_size(lexeme, places) for lexeme, places in each(vector)))
    return vector


def _sorted_places(weights: dict[int, int]) -> tuple[int, ...]:
    if len(weights) > ROWS:
        yield_point()
    return tuple([position << 2 | weights[position] for position in sorted(weights)[:PLACES_MAX]])


def _stored_size(lexeme: str, places: tuple[int, ...]) -> int:
    size = len(sliced.encoded(lexeme))
    return size + size % 2 + 2 + 2 * len(places) if places else size


def _check_size(size: int) -> None:
    if size > VECTOR_BYTES_MAX:
        raise QueryError(f"string is too long for tsvector ({size} bytes, max {VECTOR_BYTES_MAX} bytes)", "54000")


def parse_vector(text: str) -> TsVector:
    """Parse a tsvector such as `'fat cat':1A,2 dog`. Raises: 42601."""
    return vector_of(_entries(text))


def _syntax_error(type_name: str, text: str) -> QueryError:
    return QueryError(f'syntax error in {type_name}: "{abridged(text)}"', "42601")


def _entries(text: str) -> Iterator[tuple[str, Sequence[int]]]:
    at = total = 0
    while _WORD_AHEAD.match(text, at):
        yield_point()
        lexeme = _LEXEME.match(text, at)
        if lexeme is None:
            raise _syntax_error("tsvector", text)
        at = lexeme.end()
        places: Sequence[int] = ()
        if text.startswith(":", at):
            given = _PLACES.match(text, at)
            if given is None:
                raise _syntax_error("tsvector", text)
            at = given.end()
            places = _places(group_of(given, 1), text)
        word = _unescape(group_of(lexeme, 2 if lexeme.start(1) < 0 else 1))
        if not word:
            raise _syntax_error("tsvector", text)
        size = len(sliced.encoded(word))
        if size > LEXEME_BYTES_MAX:
            raise QueryError(f"word is too long ({size} bytes, max {LEXEME_BYTES_MAX} bytes)", "54000")
        _check_size(total)
        total += size
        yield word, places


def _places(written: str, text: str) -> Sequence[int]:
    if len(written) <= sliced.STRETCH:
        return [_place(part, text) for part in written.split(",")]
    return frozen(_place(part, text) for part in chain.from_iterable(sliced.fields(written, ",")))


def _place(part: str, text: str) -> int:
    if _PLACE.fullmatch(part) is None:
        raise _syntax_error("tsvector", text)
    number = int(part.rstrip("ABCDabcd*"))
    if number == 0:
        raise QueryError(f'wrong position info in tsvector: "{abridged(text)}"', "42601")
    # PostgreSQL reads a star as the weight A.
    weight = 0 if part[-1].isdigit() else WEIGHTS.index(part[-1].upper().replace("*", "A"))
    return min(number, POSITION_MAX) << 2 | weight


def format_vector(value: TsVector) -> str:
    """Format a tsvector as quoted lexemes followed by their positions. The weight D is omitted."""
    return sliced.enclosed("", frozen(starmap(_entry_text, each(value))), " ", "")


def _entry_text(lexeme: str, places: tuple[int, ...]) -> str:
    shown = ",".join([f"{place >> 2}{WEIGHTS[place & 3] if place & 3 else ''}" for place in places])
    return f"{quoted(lexeme)}:{shown}" if shown else quoted(lexeme)


def vector_sort_key(value: TsVector) -> bytes:
    """Sort by PostgreSQL's stored size, then entry by entry. More positions and later positions sort first."""
    size, key = 0, bytearray()
    for lexeme, places in value:
        yield_point()
        word = lexeme.encode()
        size += len(word)
        if places:
            size += size % 2 + 2 + 2 * len(places)
        numbers = [0xFFFF - number for number in (len(places), *places)]
        key += struct.pack(f"!?{len(word) + 1}s{len(numbers)}H", not places, word, *numbers)
    return struct.pack("!II", size + 4 * len(value), len(value)) + key


# ---------------------------------------------------------------- queries


class Word(NamedTuple):
    """A lexeme to search for. `weights` has bit 3 for A to bit 0 for D, or is 0 for any weight.

    If `prefix` is set, it matches any lexeme that starts with this one.
    """

    lexeme: str
    weights: int = 0
    prefix: bool = False


class Not(NamedTuple):
    """The negation of a query."""

    arg: Query


class BinaryOperator(NamedTuple):
    """`&`, `|`, or `<n>` for a phrase with a distance."""

    op: str
    left: Query
    right: Query
    distance: int = 0


Query = Word | Not | BinaryOperator

_TOKEN: Final = TokenPattern(
    with_wide_blanks(
        r"\s*(?:([&|!()])|<(-|\d+)>|(?:'((?:[^'\\]++|''|\\.)*)'|((?:[^\s'&|!()<:\\]|\\.)(?:[^\s&|!()<:\\]++|\\.)*))"
        r"(?::([*ABCDabcd]*))?)"
    ),
    re.DOTALL,
)
_PRIORITY: Final = {"|": 1, "&": 2, "<>": 3}

type Operand = Callable[[str, int, bool], Query]
"""Builds the query node for an operand from (word, weights, prefix)."""


_END: Final = (None,) * 5
TOKENS_MAX: Final = 100_000
"""The maximum number of tokens in a query, because its tree is freed without yielding.

A chain of a tenth as many is already too deep to process.
"""


def check_query_size(count: int) -> None:
    """Check the number of words and operators in a query. Raises: 54000."""
    if count > TOKENS_MAX:
        raise QueryError("tsquery is too large", "54000")


def _query_tokens(text: str) -> list[tuple[str | None, ...]]:
    """Tokenize a query, and return the groups of `_TOKEN` in reverse order. Raises: 42601, 54000."""
    tokens: list[tuple[str | None, ...]] = []
    at = size = 0
    while _WORD_AHEAD.match(text, at):
        yield_point()
        found = _TOKEN.match(text, at)
        if found is None:
            raise _syntax_error("tsquery", text)
        size += sum(end - start for start, end in map(found.span, (2, 3, 4, 5)))
        if size > VECTOR_BYTES_MAX:
            raise QueryError(f'value is too big in tsquery: "{abridged(text)}"', "54000")
        tokens.append(found.groups())
        check_query_size(len(tokens))
        at = found.end()
    return [_END, *reversed(tokens)]


def read_query(text: str, operand: Operand) -> Query | None:
    """Parse a query, passing each word through `operand`. Raises: 42601."""
    tokens = _query_tokens(text)
    if tokens[-1] is _END:
        return None

    def unary() -> Query:
        yield_point()
        sign, _, in_quotes, word, flags = tokens.pop()
        if sign == "!":
            return Not(unary())
        if sign == "(":
            inner = binary(1)
            if tokens.pop()[0] != ")":
                raise _syntax_error("tsquery", text)
            return inner
        given = word if in_quotes is None else in_quotes
        if given is None:
            raise QueryError(f'no operand in tsquery: "{abridged(text)}"', "42601")
        flags = flags or ""
        weights = sum(1 << WEIGHTS.index(flag) for flag in set(flags.upper()) - {"*"})
        return operand(_unescape(given), weights, "*" in flags)

    def binary(lowest: int) -> Query:
        left = unary()
        while True:
            sign, distance = tokens[-1][:2]
            op = "<>" if distance is not None else sign
            if op not in _PRIORITY or _PRIORITY[op] < lowest:
                return left
            tokens.pop()
            right = binary(_PRIORITY[op] + 1)
            steps = 1 if distance == "-" else int(distance or 0)
            if steps > POSITION_MAX:
                raise QueryError(
                    f"distance in phrase operator must be an integer value between zero and {POSITION_MAX} inclusive",
                    "22023",
                )
            left = BinaryOperator(op, left, right, steps)

    tree = binary(1)
    if len(tokens) != 1:
        raise _syntax_error("tsquery", text)
    return tree


def format_query(tree: Query | None, outer: int = 0, *, right_of_phrase: bool = False) -> str:
    """Format a query as PostgreSQL does."""
    if tree is None:
        return ""
    yield_point()
    if isinstance(tree, Word):
        flags = "*" * tree.prefix + "".join(w for w in "ABCD" if tree.weights >> WEIGHTS.index(w) & 1)
        return f"{quoted(tree.lexeme)}:{flags}" if flags else quoted(tree.lexeme)
    if isinstance(tree, Not):
        inner = format_query(tree.arg, 4)
        return f"!{inner}"
    priority = _PRIORITY[tree.op]
    op = tree.op if tree.op != "<>" else "<->" if tree.distance == 1 else f"<{tree.distance}>"
    left = format_query(tree.left, priority)
    right = format_query(tree.right, priority, right_of_phrase=tree.op == "<>")
    text = f"{left} {op} {right}"
    return f"( {text} )" if priority < outer or (tree.op == "<>" and right_of_phrase) else text


@lru_cache(maxsize=1024)
def parse_query(text: str) -> Query | None:
    """Parse a tsquery's text into a tree. Returns None for the empty query."""
    return read_query(text, Word)


def _normal_query(text: str) -> str:
    """tsquery_in. A long text is not cached, because it may consist mostly of blanks."""
    return format_query(parse_query(text) if len(text) <= sliced.SMALL else read_query(text, Word))


# ---------------------------------------------------------------- the order of queries

_ORDER: Final = {"<>": 0, "|": 1, "&": 2, "!": 3}


@cache
def _checksums() -> tuple[int, ...]:
    table = []
    for value in range(256):
        for _ in range(8):
            value = value >> 1 ^ (0xEDB88320 if value & 1 else 0)
        table.append(value)
    return tuple(table)


def _checksum(data: bytes) -> int:
    """The signed checksum that is PostgreSQL's primary sort key for words. It is not the standard CRC-32."""
    table, found = _checksums(), 0xFFFFFFFF
    for byte in data:
        found = table[found >> 24 ^ byte] ^ found << 8 & 0xFFFFFFFF
    return (found ^ 0x7FFFFFFF) - 0x80000000


def word_key(word: Word) -> tuple[Any, ...]:
    """The sort key of a query word. Its weights and prefix flag are ignored."""
    data = word.lexeme.encode()
    return 1, -_checksum(data), data


def operator_key(op: str, operands: Sequence[tuple[Any, ...]], distance: int = 0) -> tuple[Any, ...]:
    """The sort key of an operator, given its operands' keys in reverse textual order."""
    return 0, _ORDER[op], -len(operands), tuple(operands), -distance


def _measure_query(tree: Query) -> tuple[int, int, tuple[Any, ...]]:
    """Return a query's node count, the size of its words as PostgreSQL stores them, and its sort key."""
    yield_point()
    if isinstance(tree, Word):
        return 1, len(tree.lexeme.encode()) + 1, word_key(tree)
    if isinstance(tree, Not):
        count, size, key = _measure_query(tree.arg)
        return count + 1, size, operator_key("!", (key,))
    right, left = _measure_query(tree.right), _measure_query(tree.left)
    return right[0] + left[0] + 1, right[1] + left[1], operator_key(tree.op, (right[2], left[2]), tree.distance)


def query_sort_key(text: str) -> tuple[Any, ...]:
    """Sort queries by size first. The trailing text distinguishes queries that differ only in weights."""
    tree = parse_query(text)
    return (0,) if tree is None else (*_measure_query(tree), text)


# ---------------------------------------------------------------- binary forms


def _vector_receiver(settings: TypeSettings) -> Receive:
    read = text_receiver(settings)

    def entries(data: bytes) -> Iterator[tuple[str, list[int]]]:
        try:
            (count,) = struct.unpack_from("!i", data)
            at = 4
            for _ in range(count):
                end = data.index(b"\0", at)
                (places,) = struct.unpack_from("!H", data, end + 1)
                raw = struct.unpack_from(f"!{places}H", data, end + 3)
                yield read(data[at:end]), [(place & POSITION_MAX) << 2 | place >> 14 for place in raw]
                at = end + 3 + 2 * places
        except struct.error, ValueError:
            raise bad_binary() from None

    return lambda data: vector_of(entries(data))


def _vector_sender(settings: TypeSettings) -> Send:
    write = text_sender(settings)

    def send(value: TsVector) -> bytes:
        parts = [struct.pack("!i", len(value))]
        for lexeme, places in each(value):
            raw = [(place & 3) << 14 | place >> 2 for place in places]
            parts.append(write(lexeme) + b"\0" + struct.pack(f"!H{len(raw)}H", len(raw), *raw))
        return b"".join(parts)

    return send


_CODES: Final = {"!": 1, "&": 2, "|": 3, "<>": 4}


def _query_sender(settings: TypeSettings) -> Send:
    write = text_sender(settings)

    def items(tree: Query) -> list[bytes]:
        yield_point()
        if isinstance(tree, Word):
            return [struct.pack("!BBB", 1, tree.weights, tree.prefix) + write(tree.lexeme) + b"\0"]
        if isinstance(tree, Not):
            return [struct.pack("!BB", 2, 1), *items(tree.arg)]
        head = struct.pack("!BB", 2, _CODES[tree.op]) + (struct.pack("!H", tree.distance) if tree.op == "<>" else b"")
        return [head, *items(tree.right), *items(tree.left)]

    def send(value: str) -> bytes:
        tree = parse_query(value)
        parts = [] if tree is None else items(tree)
        return struct.pack("!i", len(parts)) + b"".join(parts)

    return send


def _query_receiver(settings: TypeSettings) -> Receive:
    read = text_receiver(settings)

    def receive(data: bytes) -> str:
        at, items = 4, 0

        def item() -> Query:
            nonlocal at, items
            yield_point()
            items += 1
            check_query_size(items)
            kind = data[at]
            if kind == 1:
                end = data.index(b"\0", at + 3)
                if end > 2 * VECTOR_BYTES_MAX:
                    raise bad_binary("invalid tsquery: total operand length exceeded")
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
            return BinaryOperator(op, item(), right, distance)

        try:
            (count,) = struct.unpack_from("!i", data)
            return format_query(item() if count else None)
        except struct.error, ValueError, IndexError, StopIteration:
            raise bad_binary() from None

    return receive


CODECS = (
    Codec(
        oids.TSVECTOR,
        plain(parse_vector),
        plain(format_vector),
        _vector_receiver,
        _vector_sender,
        sort_key=vector_sort_key,
    ),
    Codec(oids.TSQUERY, plain(_normal_query), plain(same), _query_receiver, _query_sender, sort_key=query_sort_key),
)
