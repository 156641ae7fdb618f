"""The text form, binary form and ordering of arrays of any element type.

`array_codec` builds an array type's codec from its element's codec. The text form follows PostgreSQL's quoting rules,
and has explicit bounds if a dimension does not start at 1. Arrays are ordered element by element with NULL last, and
then by size and shape. Source: PostgreSQL 15, section 8.15.6, and array_in, array_out, array_cmp.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import chain
from math import prod
from typing import Any

from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.chunks import CHUNK, Pile, frozen
from shardforge.scheduler.sliced import STRETCH
from shardforge.scheduler.yielding import each, parts, yield_point
from shardforge.sql.types.base import (
    Codec,
    Coercion,
    Input,
    Output,
    Receive,
    Send,
    SqlType,
    TypeSettings,
    bad_binary,
    cut_short,
)
from shardforge.sql.types.tokens import skip_blanks
from shardforge.sql.types.values import Array

MAX_DIMENSIONS = 6
MAX_ELEMENTS = 134_217_727
EMPTY = Array(())

_SPACE = " \t\n\r\v\f"
_PLAIN = re.compile(r"[^\"\\{}\s,]+(?:,[^\"\\{}\s,]+)*", re.ASCII)
_READ_AT_ONCE = 100_000
_IN_QUOTES = re.compile(r'[^"\\]{0,8192}')
_UNQUOTED = {delimiter: re.compile(rf'[^"\\{{}}{delimiter}]{{0,8192}}') for delimiter in ",;"}
_MUST_QUOTE = {delimiter: re.compile(rf'["\\{{}}{delimiter}\s]', re.ASCII) for delimiter in ",;"}
_MISMATCH = "Multidimensional arrays must have sub-arrays with matching dimensions."


def _malformed(text: str, detail: str) -> QueryError:
    return QueryError(f'malformed array literal: "{text}"', "22P02", detail=detail)


def too_many_dimensions(count: int) -> QueryError:
    """Build the error (54000) for an array with more than `MAX_DIMENSIONS` dimensions."""
    return QueryError(
        f"number of array dimensions ({count}) exceeds the maximum allowed ({MAX_DIMENSIONS})",
        "54000",
    )


def subscript_error(message: str, detail: str = "") -> QueryError:
    """Build the error (2202E) for invalid subscripts or mismatched shapes."""
    return QueryError(message, "2202E", detail=detail)


def check_size(dims: Sequence[int]) -> None:
    """Refuse an array larger than PostgreSQL's limit."""
    if prod(dims) > MAX_ELEMENTS or min(dims, default=0) < 0:
        raise QueryError(f"array size exceeds the maximum allowed ({MAX_ELEMENTS})", "54000")


# Text input -------------------------------------------------------------------------------------


class _Reader:
    """Reads an array literal in one pass, collecting its shape and its elements in row-major order."""

    def __init__(self, text: str, start: int, delimiter: str) -> None:
        self.text = text
        self.delimiter = delimiter
        self.at = start
        self.elements: list[str | None] = Pile()
        self.dims: list[int] = []

    def fail(self, detail: str) -> QueryError:
        return _malformed(self.text, detail)

    def peek(self) -> str:
        if self.at < len(self.text) and self.text[self.at] in _SPACE:
            self.at = skip_blanks(self.text, self.at)
        if self.at >= len(self.text):
            raise self.fail("Unexpected end of input.")
        return self.text[self.at]

    def level(self, depth: int) -> None:
        """Reads from a left brace to its right brace."""
        if depth >= MAX_DIMENSIONS:
            raise too_many_dimensions(depth + 1)
        self.at += 1
        if self.peek() == "}":
            if depth:
                raise self.fail('Unexpected "}" character.')
            self.at += 1
            return
        nested = self.text[self.at] == "{"
        count = 0
        while True:
            self.item(depth, nested=nested, first=count == 0)
            count += 1
            char = self.peek()
            self.at += 1
            if char == "}":
                break
            if char != self.delimiter:
                raise self.fail(f'Unexpected "{char}" character.' if char in "{\\" else "Unexpected array element.")
        while len(self.dims) <= depth:
            self.dims.append(-1)
        if self.dims[depth] not in (-1, count):
            raise self.fail(_MISMATCH)
        self.dims[depth] = count

    def item(self, depth: int, *, nested: bool, first: bool) -> None:
        char = self.peek()
        if nested:
            if char == "{":
                self.level(depth + 1)
            elif char in ("}", self.delimiter):
                raise self.fail(f'Unexpected "{char}" character.')
            else:
                raise self.fail("Unexpected array element.")
            return
        if char in ("{", "}", self.delimiter):
            raise self.fail(f'Unexpected "{char}" character.')
        if len(self.dims) > depth + 1:
            raise self.fail(_MISMATCH)
        yield_point()
        self.elements.append(self.quoted() if char == '"' else self.unquoted())

    def run(self, pattern: re.Pattern[str]) -> tuple[str, str]:
        """Read a run of ordinary characters, and return it with the character that follows."""
        found = pattern.match(self.text, self.at)
        assert found is not None, "an empty run always matches"
        self.at = found.end()
        if self.at >= len(self.text):
            raise self.fail("Unexpected end of input.")
        return found[0], self.text[self.at]

    def escaped(self) -> str:
        """Reads a backslash and the character after it."""
        self.at += 2
        if self.at > len(self.text):
            raise self.fail("Unexpected end of input.")
        return self.text[self.at - 1]

    def quoted(self) -> str:
        value = ""
        self.at += 1
        while True:
            plain, char = self.run(_IN_QUOTES)
            value += plain
            if char == '"':
                self.at += 1
                return value
            if char == "\\":
                value += self.escaped()
            yield_point()

    def unquoted(self) -> str | None:
        value = ""
        value_end = 0
        escaped = False
        while True:
            plain, char = self.run(_UNQUOTED[self.delimiter])
            if trimmed_length := len(plain.rstrip(_SPACE)):
                value_end = len(value) + trimmed_length
            value += plain
            if char in ("}", self.delimiter):
                return None if not escaped and value_end == 4 and value[:4].upper() == "NULL" else value[:value_end]
            if char == '"':
                raise self.fail("Unexpected array element.")
            if char == "{":
                raise self.fail('Unexpected "{" character.')
            if char == "\\":
                value += self.escaped()
                value_end, escaped = len(value), True
            yield_point()


_DIMENSION = re.compile(r"\[\s*([+-]?\d*)\s*(?::\s*([+-]?\d*)\s*)?", re.ASCII)


def _read_bounds(text: str) -> tuple[list[tuple[int, int]], int]:
    """Parse explicit bounds such as [2:3][0:1]=, and return them with the position after them."""
    at = skip_blanks(text, 0)
    bounds: list[tuple[int, int]] = []
    while text.startswith("[", at):
        if len(bounds) >= MAX_DIMENSIONS:
            raise too_many_dimensions(len(bounds) + 1)
        match = _DIMENSION.match(text, at, at + sliced.SMALL)
        assert match is not None, "it begins with a bracket"
        first, second = match.groups()
        if not first:
            raise _malformed(text, '"[" must introduce explicitly-specified array dimensions.')
        if second == "":
            raise _malformed(text, "Missing array dimension value.")
        if not text.startswith("]", match.end()):
            raise _malformed(text, 'Missing "]" after array dimensions.')
        lower, upper = (1, int(first)) if second is None else (int(first), int(second))
        if upper < lower:
            raise subscript_error("upper bound cannot be less than lower bound")
        bounds.append((lower, upper))
        at = skip_blanks(text, match.end() + 1)
    if not bounds:
        if not text.startswith("{", at):
            raise _malformed(text, 'Array value must start with "{" or dimension information.')
        return [], at
    if not text.startswith("=", at):
        raise _malformed(text, 'Missing "=" after array dimensions.')
    at = skip_blanks(text, at + 1)
    if not text.startswith("{", at):
        raise _malformed(text, 'Array contents must start with "{".')
    return bounds, at


class _NotPlainError(Exception):
    """The array text has quotes, blanks, long elements or several dimensions, so the fast path does not apply."""


def _plain_items(text: str, element: Input) -> Iterator[list[Any]]:
    """Fast path: parse the elements of a simple array literal in batches. Raises: _NotPlainError."""
    start, last = 1, len(text) - 1
    while start <= last:
        end = text.find(",", start + _READ_AT_ONCE, min(start + 2 * _READ_AT_ONCE, last))
        end = last if end < 0 else end
        if end - start > 2 * _READ_AT_ONCE or _PLAIN.fullmatch(text, start, end) is None:
            raise _NotPlainError
        for batch in parts(text[start:end].split(",")):
            yield [None if item.upper() == "NULL" else element(item) for item in batch]
        start = end + 1


def parse_array(text: str, element: Input, delimiter: str = ",") -> Array:
    """Parse the text form of an array, using `element` to parse each element."""
    if delimiter == "," and text.startswith("{") and text.endswith("}"):
        with suppress(_NotPlainError):
            return Array(chain.from_iterable(_plain_items(text, element)))
    bounds, at = _read_bounds(text)
    reader = _Reader(text, at, delimiter)
    reader.level(0)
    if skip_blanks(text, reader.at) < len(text):
        raise _malformed(text, "Junk after closing right brace.")
    dims = tuple(reader.dims)
    if bounds and tuple(upper - lower + 1 for lower, upper in bounds) != dims:
        raise _malformed(text, "Specified array dimensions do not match array contents.")
    if not dims:
        return EMPTY
    if prod(dims) != len(reader.elements):
        raise _malformed(text, _MISMATCH)
    check_size(dims)
    elements = frozen(None if item is None else element(item) for item in each(reader.elements))
    return Array(elements, dims, tuple(lower for lower, _ in bounds) if bounds else None)


# Text output --------------------------------------------------------------------------------------


def quote_element(text: str, delimiter: str = ",") -> str:
    """Quote an element's text if it would otherwise be misparsed."""
    if len(text) > STRETCH:
        must_quote = any(map(_MUST_QUOTE[delimiter].search, sliced.slices(text, STRETCH)))
        return sliced.quoted(text, in_quotes) if must_quote else text
    if not text or _MUST_QUOTE[delimiter].search(text) or (len(text) == 4 and text.upper() == "NULL"):
        return in_quotes(text)
    return text


def in_quotes(text: str) -> str:
    """Enclose text in double quotes, escaping each backslash and quote with a backslash."""
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'


def nested(items: Sequence[Any], dims: Sequence[int], join: Callable[[Any], Any]) -> Any:
    """Folds row-major `items` by dimension, innermost first, with `join`."""
    for size in reversed(dims[1:]):
        items = [join(items[i : i + size]) for i in each(range(0, len(items), size))]
    return join(items)


def format_array(value: Array, element: Output, delimiter: str = ",") -> str:
    """Format an array as text, using `element` to format each element."""
    if not value.elements:  # an empty oidvector has a dimension
        return "{}"
    texts = frozen("NULL" if item is None else quote_element(element(item), delimiter) for item in each(value.elements))
    body: str = nested(texts, value.dims, lambda items: sliced.enclosed("{", items, delimiter, "}"))
    if any(bound != 1 for bound in value.lower):
        return sliced.enclosed(dimensions_text(value) + "=", [body], "", "")
    return body


def dimensions_text(value: Array) -> str:
    """The bounds, as [1:2][0:3]."""
    return "".join(f"[{lower}:{lower + size - 1}]" for lower, size in zip(value.lower, value.dims, strict=True))


# Binary ---------------------------------------------------------------------------------------------


def _received(data: bytes, at: int, count: int, receive_element: Receive) -> Iterator[Any]:
    """Decode the elements, which must fill `data` from offset `at` to its end."""
    for _ in each(range(count)):
        if at + 4 > len(data):
            raise cut_short()
        (length,) = struct.unpack_from(">i", data, at)
        at += 4
        if length < 0:
            yield None
            continue
        if at + length > len(data):
            raise cut_short()
        yield receive_element(data[at : at + length])
        at += length
    if at != len(data):
        raise bad_binary()


def _receive(array_type: SqlType, receive_element: Receive) -> Callable[[bytes], Array]:
    def receive(data: bytes) -> Array:
        if len(data) < 12:
            raise cut_short()
        count, flags, oid = struct.unpack_from(">iiI", data)
        if not 0 <= count <= MAX_DIMENSIONS or flags not in (0, 1):
            raise QueryError("invalid array flags", "22P03")
        if oid != array_type.element:
            raise QueryError("wrong element type", "42804")
        at = 12 + 8 * count
        if at > len(data):
            raise cut_short()
        shape = [struct.unpack_from(">ii", data, 12 + 8 * i) for i in range(count)]
        dims = tuple(size for size, _ in shape)
        check_size(dims)
        for size, lower in shape:
            if lower + size >= 1 << 31:
                raise QueryError(f"array lower bound is too large: {lower}", "54000")
        if not count or not prod(dims):
            return EMPTY
        return Array(_received(data, at, prod(dims), receive_element), dims, tuple(lower for _, lower in shape))

    return receive


def _send(array_type: SqlType, send_element: Send) -> Callable[[Array], bytes]:
    def send(value: Array) -> bytes:
        pieces = [struct.pack(">iiI", len(value.dims), None in value.elements, array_type.element)]
        pieces += [struct.pack(">ii", *shape) for shape in zip(value.dims, value.lower, strict=True)]
        for batch in sliced.slices(value.elements, CHUNK):
            sent: list[bytes] = []
            for item in each(batch):
                data = b"" if item is None else send_element(item)
                sent += struct.pack(">i", -1 if item is None else len(data)), data
            pieces.append(sliced.joined(sent))
        return sliced.joined(pieces)

    return send


def array_sort_key(element: Callable[[Any], Any] | None) -> Callable[[Array], Any]:
    """Build a sort key with array_cmp's order and equality from the elements' sort key."""

    def key(value: Array) -> Any:
        if element is None:
            items = frozen((1,) if v is None else (0, v) for v in value.elements)
        else:
            items = frozen((1,) if v is None else (0, element(v)) for v in each(value.elements))
        return items, len(value.dims), value.dims, value.lower

    return key


def elementwise(apply: Callable[[Any], Any]) -> Callable[[Array], Array]:
    """Return a function that maps the non-NULL elements of an array through `apply` and preserves its shape."""
    return lambda array: Array(
        (None if element is None else apply(element) for element in each(array.elements)), array.dims, array.lower
    )


def _coercion(element: Codec) -> Callable[[int, bool], Coercion]:
    def make(typmod: int, explicit: bool) -> Coercion:
        assert element.coercion is not None, "array_codec offers coercion only then"
        return elementwise(element.coercion(typmod, explicit))

    return make


def array_codec(array_type: SqlType, element: Codec) -> Codec:
    """Build the codec of `array_type` from the codec of its elements."""

    def reader(settings: TypeSettings) -> Input:
        read = element.input(settings)
        return lambda text: parse_array(text, read, element.delimiter)

    def writer(settings: TypeSettings) -> Output:
        write = element.output(settings)
        return lambda value: format_array(value, write, element.delimiter)

    return Codec(
        array_type.oid,
        input=reader,
        output=writer,
        receive=lambda settings: _receive(array_type, element.receive(settings)),
        send=lambda settings: _send(array_type, element.send(settings)),
        sort_key=array_sort_key(element.sort_key),
        coercion=_coercion(element) if element.coercion else None,
        typmod_in=element.typmod_in,
        typmod_out=element.typmod_out,
    )
