"""The text form, binary form and construction of ranges and multiranges over any ordered type.

`Bounds` holds the operations for the ranges of one type. Range bounds are compared as `BoundKey` tuples of the form (1,
the value's sort key, side), where side is -1 for just before the value, 0 for the value itself and 1 for just after it.
An infinite lower bound is (0,), and an infinite upper bound is (2,). For example, `[1,5)` extends from (1, 1, 0) to (1,
5, -1). Ranges of integers and dates are canonicalized to the form `[a,b)`.

Source: PostgreSQL 15, src/backend/utils/adt/{rangetypes,multirangetypes}.c.
"""

from __future__ import annotations

import re
import struct
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cache
from typing import Any, Final

from shardforge.encoding.storedtypes import range_of, subtype_of
from shardforge.errors import QueryError, abridged
from shardforge.scheduler import sliced
from shardforge.scheduler.chunks import CHUNK, frozen, in_order
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.types.base import Codec, Input, Output, Receive, Send, TypeSettings, bad_binary, cut_short
from shardforge.sql.types.datetime.calendar import DATE_INFINITY, DATE_MINUS_INFINITY, END_DATE
from shardforge.sql.types.json.long_trees import MANY, LongList, list_of
from shardforge.sql.types.record import doubly_escaped
from shardforge.sql.types.registry import codec
from shardforge.sql.types.tokens import TokenPattern, skip_blanks
from shardforge.sql.types.values import Multirange, Range

EMPTY_FLAG, LOWER_INC, UPPER_INC, LOWER_INF, UPPER_INF = 1, 2, 4, 8, 16
_LOWER, _UPPER = LOWER_INC | LOWER_INF, UPPER_INC | UPPER_INF
EMPTY: Final = Range(EMPTY_FLAG, None, None)

type BoundKey = tuple[Any, ...]
_FIRST: Final[BoundKey] = (0,)
_LAST: Final[BoundKey] = (2,)


# ---- bounds --------------------------------------------------------------------------------------


def _next_integer(size: int, name: str) -> Callable[[int], int]:
    def following(value: int) -> int:
        if value >= 2 ** (size - 1) - 1:
            raise QueryError(f"{name} out of range", "22003")
        return value + 1

    return following


def _next_day(value: int) -> int:
    if value in (DATE_INFINITY, DATE_MINUS_INFINITY):
        return value
    if value + 1 >= END_DATE:
        raise QueryError("date out of range", "22008")
    return value + 1


_SUCCESSORS: Final[dict[int, Callable[[int], int]]] = {
    3904: _next_integer(32, "integer"),
    3926: _next_integer(64, "bigint"),
    3912: _next_day,
}
"""The successor function of each discrete range type."""


def _identity(value: Any) -> Any:
    return value


class Bounds:
    """Builds and compares the ranges of one type."""

    def __init__(self, range_oid: int) -> None:
        self.subtype = subtype_of(range_oid)
        self.key: Callable[[Any], Any] = codec(self.subtype).sort_key or _identity
        self._successor = _SUCCESSORS.get(range_oid)

    def make(self, lower: Any, upper: Any, *, lower_inc: bool, upper_inc: bool) -> Range:
        """Build a canonical range. A bound of None is infinite. Raises: 22000, 22003 and 22008."""
        if lower is not None and upper is not None:
            first, last = self.key(lower), self.key(upper)
            if last < first:
                raise QueryError("range lower bound must be less than or equal to range upper bound", "22000")
            if first == last and not (lower_inc and upper_inc):
                return EMPTY
        if self._successor is not None:
            if lower is not None and not lower_inc:
                following = self._successor(lower)
                lower, lower_inc = following, following != lower
            if upper is not None and upper_inc:
                following = self._successor(upper)
                upper, upper_inc = following, following == upper
            if lower is not None and lower == upper and not (lower_inc and upper_inc):
                return EMPTY
        flags = LOWER_INF if lower is None else LOWER_INC * lower_inc
        flags |= UPPER_INF if upper is None else UPPER_INC * upper_inc
        return Range(flags, lower, upper)

    def begin(self, value: Range) -> BoundKey:
        """The position of a non-empty range's lower bound."""
        return _FIRST if value.lower is None else (1, self.key(value.lower), 0 if value.flags & LOWER_INC else 1)

    def end(self, value: Range) -> BoundKey:
        """The position of a non-empty range's upper bound."""
        return _LAST if value.upper is None else (1, self.key(value.upper), 0 if value.flags & UPPER_INC else -1)

    def sort_key(self, value: Range) -> BoundKey:
        """range_cmp's order: empty ranges first."""
        return (0,) if value.flags & EMPTY_FLAG else (1, self.begin(value), self.end(value))

    def touches(self, end: BoundKey, begin: BoundKey) -> bool:
        """Whether a range's end and another's start are adjacent, with neither a gap nor an overlap."""
        return end[:2] == begin[:2] and (end[2] == 0) != (begin[2] == 0)

    def united(self, ranges: Iterable[Range]) -> Multirange:
        """Sort ranges, and merge those that overlap or are adjacent."""
        return frozen(self._united(in_order(list_of(r for r in ranges if not r.flags & EMPTY_FLAG), self.sort_key)))

    def _united(self, ranges: Iterable[Range]) -> Iterator[Range]:
        current: Range | None = None
        for value in ranges:
            yield_point()
            if current is not None:
                last, begin = self.end(current), self.begin(value)
                if begin <= last or self.touches(last, begin):
                    current = self.merged(current, value)
                    continue
                yield current
            current = value
        if current is not None:
            yield current

    def merged(self, a: Range, b: Range) -> Range:
        """Return the smallest range that contains both. Where bounds are equal, those of `b` are used."""
        if (a.flags | b.flags) & EMPTY_FLAG:
            return b if a.flags & EMPTY_FLAG else a
        first = a if self.begin(a) < self.begin(b) else b
        return spanning(first, a if self.end(a) > self.end(b) else b)

    def holder(self, ranges: Sequence[Range], place: BoundKey) -> Range | None:
        """Return the last of the sorted ranges that starts at or before the bound position `place`, or None."""
        found = bisect_right(ranges, place, key=self.begin)
        return ranges[found - 1] if found else None


def spanning(first: Range, last: Range) -> Range:
    """The range from the start of `first` to the end of `last`."""
    return Range(first.flags & _LOWER | last.flags & _UPPER, first.lower, last.upper)


def until(value: Range, other: Range) -> Range:
    """The range from the start of `value` to the start of `other`."""
    return Range(value.flags & _LOWER | (0 if other.flags & LOWER_INC else UPPER_INC), value.lower, other.lower)


def since(value: Range, other: Range) -> Range:
    """The range from the end of `other` to the end of `value`."""
    return Range(value.flags & _UPPER | (0 if other.flags & UPPER_INC else LOWER_INC), other.upper, value.upper)


@cache
def bounds_of(oid: int) -> Bounds:
    """The `Bounds` of a range type, or of a multirange's range type."""
    return Bounds(range_of(oid) or oid)


# ---- text ----------------------------------------------------------------------------------------

_BOUND: Final = TokenPattern(r'(?>(?:[^\\",)\]]++|\\.|"(?>(?:[^\\"]|\\.|"")*)")*)', re.DOTALL)
_ESCAPED: Final = TokenPattern(r'\\(.)|"((?:[^\\"]++|\\.|"")*)"', re.DOTALL)
_IN_QUOTES: Final = TokenPattern(r'\\(.)|""', re.DOTALL)
_MUST_QUOTE: Final = re.compile(r'[\s"\\()\[\],]', re.ASCII)
_SPACE: Final = " \t\n\r\v\f"


def _malformed(text: str, detail: str, kind: str = "range") -> QueryError:
    return QueryError(f'malformed {kind} literal: "{abridged(text)}"', "22P02", detail=detail)


def _unquoted(text: str) -> str:
    def plain(match: re.Match[str]) -> str:
        if match[1] is not None:
            return match[1]
        return _IN_QUOTES.sub(lambda inner: inner[1] or '"', match[2])

    return _ESCAPED.sub(plain, text) if '"' in text or "\\" in text else text


def _read_bound(text: str, at: int) -> tuple[str | None, int]:
    match = _BOUND.match(text, at)
    assert match is not None, "it may be empty"
    if match.end() >= len(text) or text[match.end()] not in ",)]":
        raise _malformed(text, "Unexpected end of input.")
    written = text[at : match.end()]
    return (_unquoted(written) if written else None), match.end()


def parse_range(text: str, bounds: Bounds, read: Input) -> Range:
    """range_in. Raises: 22P02, and any error from parsing a bound."""
    start = skip_blanks(text, 0)
    if not text.startswith(("[", "("), start):
        if text[start : start + 5].lower() != "empty":
            raise _malformed(text, "Missing left parenthesis or bracket.")
        if skip_blanks(text, start + 5) < len(text):
            raise _malformed(text, 'Junk after "empty" key word.')
        return EMPTY
    start += 1
    lower, at = _read_bound(text, start)
    if text[at] != ",":
        raise _malformed(text, "Missing comma after lower bound.")
    upper, at = _read_bound(text, at + 1)
    if text[at] == ",":
        raise _malformed(text, "Too many commas.")
    if at + 1 < len(text) and skip_blanks(text, at + 1) < len(text):
        raise _malformed(text, "Junk after right parenthesis or bracket.")
    return bounds.make(
        None if lower is None else read(lower),
        None if upper is None else read(upper),
        lower_inc=text[start - 1] == "[",
        upper_inc=text[at] == "]",
    )


def _quoted(text: str) -> str:
    if len(text) > sliced.STRETCH:
        plain = not any(map(_MUST_QUOTE.search, sliced.slices(text, sliced.STRETCH)))
        return text if plain else sliced.quoted(text, doubly_escaped)
    return text if text and _MUST_QUOTE.search(text) is None else doubly_escaped(text)


def format_range(value: Range, write: Output) -> str:
    """range_out."""
    flags, lower, upper = value
    if flags & EMPTY_FLAG:
        return "empty"
    first = "" if lower is None else _quoted(write(lower))
    last = "" if upper is None else _quoted(write(upper))
    return f"{'[' if flags & LOWER_INC else '('}{first},{last}{']' if flags & UPPER_INC else ')'}"


_PART: Final = TokenPattern(
    r'\s*(?:empty|[\[(](?>(?:[^\\"\])]++|\\.|"(?>(?:[^\\"]|\\.|"")*)")*)[\])])\s*', re.IGNORECASE | re.DOTALL | re.ASCII
)


def parse_multirange(text: str, read: Callable[[str], Range], bounds: Bounds) -> Multirange:
    """multirange_in. Raises: 22P02, and any error from parsing a range."""
    return bounds.united(map(read, _parts(text)))


def _parts(text: str) -> Iterator[str]:
    """Split a multirange literal into its range literals. Raises: 22P02."""
    start = skip_blanks(text, 0)
    if not text.startswith("{", start):
        raise _malformed(text, "Missing left brace.", "multirange")
    at = skip_blanks(text, start + 1)
    if not text.startswith("}", at):
        at = start + 1
        while True:
            part = _PART.match(text, at)
            if part is None:
                at = skip_blanks(text, at)
                ended = at == len(text) or text[at] in "[("
                detail = "Unexpected end of input." if ended else "Expected range start."
                raise _malformed(text, detail, "multirange")
            yield_point()
            yield sliced.stripped(text[at : part.end()], _SPACE)
            at = part.end()
            if text.startswith("}", at):
                break
            if not text.startswith(",", at):
                detail = "Unexpected end of input." if at >= len(text) else "Expected comma or end of multirange."
                raise _malformed(text, detail, "multirange")
            at += 1
    if at + 1 < len(text) and skip_blanks(text, at + 1) < len(text):
        raise _malformed(text, "Junk after closing right brace.", "multirange")


# ---- binary form ---------------------------------------------------------------------------------

_LENGTH: Final = struct.Struct("!i")


def _pieces(data: bytes, at: int, count: int) -> Sequence[bytes]:
    """Split the rest of the data into `count` length-prefixed pieces."""
    found: list[bytes] = [] if count <= MANY else LongList()
    for _ in each(range(count)):
        if len(data) < at + 4:
            raise cut_short()
        (length,) = _LENGTH.unpack_from(data, at)
        at += 4 + length
        if length < 0 or len(data) < at:
            raise cut_short()
        found.append(data[at - length : at])
    if at != len(data):
        raise bad_binary()
    return found


def _receive(data: bytes, bounds: Bounds, receive: Receive) -> Range:
    if not data:
        raise cut_short()
    flags = data[0] & 31
    has_lower, has_upper = not flags & (EMPTY_FLAG | LOWER_INF), not flags & (EMPTY_FLAG | UPPER_INF)
    pieces = [receive(piece) for piece in _pieces(data, 1, has_lower + has_upper)]
    if flags & EMPTY_FLAG:
        return EMPTY
    lower, upper = pieces[0] if has_lower else None, pieces[-1] if has_upper else None
    return bounds.make(lower, upper, lower_inc=bool(flags & LOWER_INC), upper_inc=bool(flags & UPPER_INC))


def _send(value: Range, send: Send) -> bytes:
    parts = [bytes((value.flags,))]
    for bound in value[1:]:
        if bound is not None:
            data = send(bound)
            parts += (_LENGTH.pack(len(data)), data)
    return sliced.joined(parts)


# ---- codecs --------------------------------------------------------------------------------------


def range_codec(oid: int) -> Codec:
    """The codec of a range type."""
    bounds, subtype_codec = bounds_of(oid), codec(subtype_of(oid))

    def reader(settings: TypeSettings) -> Input:
        read = subtype_codec.input(settings)
        return lambda text: parse_range(text, bounds, read)

    def writer(settings: TypeSettings) -> Output:
        write = subtype_codec.output(settings)
        return lambda value: format_range(value, write)

    def receiver(settings: TypeSettings) -> Receive:
        receive = subtype_codec.receive(settings)
        return lambda data: _receive(data, bounds, receive)

    def sender(settings: TypeSettings) -> Send:
        send = subtype_codec.send(settings)
        return lambda value: _send(value, send)

    return Codec(oid, reader, writer, receiver, sender, sort_key=bounds.sort_key)


def multirange_codec(oid: int) -> Codec:
    """The codec of a multirange type."""
    bounds, inner_codec = bounds_of(oid), codec(range_of(oid))

    def reader(settings: TypeSettings) -> Input:
        read = inner_codec.input(settings)
        return lambda text: parse_multirange(text, read, bounds)

    def writer(settings: TypeSettings) -> Output:
        write = inner_codec.output(settings)
        return lambda value: sliced.enclosed("{", frozen(map(write, each(value))), ",", "}")

    def receiver(settings: TypeSettings) -> Receive:
        receive = inner_codec.receive(settings)

        def received(data: bytes) -> Multirange:
            if len(data) < 4:
                raise cut_short()
            return bounds.united(map(receive, _pieces(data, 4, _LENGTH.unpack_from(data)[0])))

        return received

    def sender(settings: TypeSettings) -> Send:
        send = inner_codec.send(settings)

        def sent(value: Multirange) -> bytes:
            pieces = (
                sliced.joined([_LENGTH.pack(len(part)) + part for part in map(send, batch)])
                for batch in sliced.slices(value, CHUNK)
            )
            return sliced.joined([_LENGTH.pack(len(value)), *pieces])

        return sent

    def sort_key(value: Multirange) -> Sequence[BoundKey]:
        return frozen(map(bounds.sort_key, each(value)))

    return Codec(oid, reader, writer, receiver, sender, sort_key=sort_key)
