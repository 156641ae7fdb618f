"""A JSON scanner that records the span of each value and reports errors with PostgreSQL's messages.

The `json` type stores its text verbatim, so its operators return slices of it. They usually get the spans from the
faster `outline`, which falls back to `scan`. The scanner also produces the error for input that Python's `json` parser
rejected. Source: RFC 8259; PostgreSQL 15, section 8.14.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from shardforge.errors import QueryError, abridged
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.types.json.long_trees import LongList
from shardforge.sql.types.json.windows import AT_ONCE


def invalid(detail: str) -> QueryError:
    """Build the error (22P02) for text that is not valid JSON."""
    return QueryError("invalid input syntax for type json", "22P02", detail=detail)


def unsupported_escape() -> QueryError:
    """Build the error (22P05) for a null character, which text cannot contain."""
    return QueryError(
        "unsupported Unicode escape sequence",
        "22P05",
        detail="\\u0000 cannot be converted to text.",
    )


@dataclass(slots=True, frozen=True)
class Node:
    """A JSON value and its span in the text. `kind` is object, array, string, number, boolean or null.

    `text` is a string's decoded value, including any lone surrogates if the caller allowed them.
    """

    kind: str
    start: int
    end: int
    items: Sequence[Node] = ()
    fields: Sequence[tuple[str, Node]] = ()
    text: str = ""


def new_member_list(text: str) -> list[Any]:
    """Return an empty list for a node's items or fields. In a long text, any container may turn out to be long."""
    return [] if len(text) <= AT_ONCE else LongList()


SPACE = re.compile(r"[ \t\n\r]*")
_DIGITS = re.compile(r"[0-9]*")
_WORD = re.compile(r"[A-Za-z0-9_\u0080-\U0010ffff]*")
_PLAIN = re.compile(r'[^"\\\x00-\x1f]*')
_HEX4 = re.compile(r"[0-9a-fA-F]{4}")
_ESCAPES = {
    '"': '"',
    "\\": "\\",
    "/": "/",
    "b": "\b",
    "f": "\f",
    "n": "\n",
    "r": "\r",
    "t": "\t",
}
_SCALARS = {"true": "boolean", "false": "boolean", "null": "null"}


class _Scanner:
    """Scans a JSON text in one pass. `strict` also rejects escapes that text cannot hold, as jsonb requires."""

    def __init__(self, text: str, *, strict: bool) -> None:
        self.text = text
        self.strict = strict
        self.start = self.end = 0
        self.kind = ""
        self.value = ""
        self.advance()

    # Tokens -----------------------------------------------------------------------------------

    def advance(self) -> None:
        """Reads the next token into kind, value, start and end; kind "" is the end of the text."""
        text = self.text
        self.start = at = sliced.run_end(SPACE, text, self.end)
        if at >= len(text):
            self.kind, self.end = "", at
            return
        char = text[at]
        if char in "{}[],:":
            self.kind, self.end = char, at + 1
        elif char == '"':
            self.kind = "string"
            self.value = self.string(at + 1)
        elif char in "-0123456789":
            self.number(at)
        else:
            self.word(at)

    def number(self, at: int) -> None:
        text = self.text
        start = at + text.startswith("-", at)
        end = start + 1 if text.startswith("0", start) else sliced.run_end(_DIGITS, text, start)
        if end > start and text.startswith(".", end):
            start = end + 1
            end = sliced.run_end(_DIGITS, text, start)
        if end > start and text.startswith(("e", "E"), end):
            start = end + 1 + text.startswith(("+", "-"), end + 1)
            end = sliced.run_end(_DIGITS, text, start)
        token_end = sliced.run_end(_WORD, text, end)
        if end == start or token_end > end:
            raise self.bad_token(token_end)
        self.kind, self.end = "number", end

    def word(self, at: int) -> None:
        end = max(sliced.run_end(_WORD, self.text, at), at + 1)
        kind = _SCALARS.get(abridged(self.text[at:end]))
        if kind is None:
            raise self.bad_token(end)
        self.kind, self.end = kind, end

    def bad_token(self, end: int) -> QueryError:
        return invalid(f'Token "{abridged(self.text[self.start : end])}" is invalid.')

    def string(self, at: int) -> str:
        text = self.text
        value = high = ""
        while True:
            end = sliced.run_end(_PLAIN, text, at)
            if end > at:
                self.check_pair(high)
                high = ""
                for start in range(at, end, sliced.PIECE):
                    value += text[start : min(start + sliced.PIECE, end)]
                    yield_point()
            at = end
            char = text[at : at + 1]
            if not char or (char == "\\" and at + 1 >= len(text)):
                raise self.bad_token(len(text))
            if char == '"':
                self.check_pair(high)
                self.end = at + 1
                return value
            if char != "\\":
                raise invalid(f"Character with value 0x{ord(char):02x} must be escaped.")
            yield_point()
            escape = text[at + 1]
            at += 2
            if escape == "u":
                high, decoded = self.unicode(at, high)
                at += 4
                value += decoded
                continue
            if escape not in _ESCAPES:
                raise invalid(f'Escape sequence "\\{escape}" is invalid.')
            self.check_pair(high)
            high = ""
            value += _ESCAPES[escape]

    def unicode(self, at: int, high: str) -> tuple[str, str]:
        """Decode a \\uXXXX escape. Returns the pending high surrogate, if any, and the text to append."""
        if not _HEX4.match(self.text, at):
            if len(self.text) < at + 4 and re.fullmatch(r"[0-9a-fA-F]*", self.text[at:]):
                raise self.bad_token(len(self.text))
            raise invalid('"\\u" must be followed by four hexadecimal digits.')
        char = chr(int(self.text[at : at + 4], 16))
        if not self.strict:
            return "", char
        if char == "\0":
            raise unsupported_escape()
        if "\ud800" <= char <= "\udbff":
            if high:
                raise invalid("Unicode high surrogate must not follow a high surrogate.")
            return char, ""
        if "\udc00" <= char <= "\udfff":
            if not high:
                raise invalid("Unicode low surrogate must follow a high surrogate.")
            return "", (high + char).encode("utf-16-le", "surrogatepass").decode("utf-16-le")
        self.check_pair(high)
        return "", char

    def check_pair(self, high: str) -> None:
        if high:
            raise invalid("Unicode low surrogate must follow a high surrogate.")

    def unexpected(self, expected: str) -> QueryError:
        if not self.kind:
            return invalid("The input string ended unexpectedly.")
        found = abridged(self.text[self.start : self.end])
        return invalid(f'Expected {expected}, but found "{found}".')

    # Values -----------------------------------------------------------------------------------

    def node(self) -> Node:
        yield_point()
        start = self.start
        if self.kind == "{":
            return self.object(start)
        if self.kind == "[":
            return self.array(start)
        if self.kind in ("", "}", "]", ",", ":"):
            raise self.unexpected("JSON value")
        found = Node(self.kind, start, self.end, text=self.value if self.kind == "string" else "")
        self.advance()
        return found

    def object(self, start: int) -> Node:
        fields: list[tuple[str, Node]] = new_member_list(self.text)
        self.advance()
        expected = 'string or "}"'
        while self.kind != "}" or expected == "string":
            if self.kind != "string":
                raise self.unexpected(expected)
            name = self.value
            self.advance()
            if self.kind != ":":
                raise self.unexpected('":"')
            self.advance()
            fields.append((name, self.node()))
            if self.kind == "}":
                break
            if self.kind != ",":
                raise self.unexpected('"," or "}"')
            self.advance()
            expected = "string"
        end = self.end
        self.advance()
        return Node("object", start, end, fields=fields or ())

    def array(self, start: int) -> Node:
        items: list[Node] = new_member_list(self.text)
        self.advance()
        if self.kind != "]":
            items.append(self.node())
            while self.kind == ",":
                self.advance()
                items.append(self.node())
            if self.kind != "]":
                raise self.unexpected('"," or "]"')
        end = self.end
        self.advance()
        return Node("array", start, end, items=items or ())


def too_deep() -> QueryError:
    """Build the error (54001) for JSON that is nested too deeply to process."""
    return QueryError(
        "stack depth limit exceeded",
        "54001",
        hint="The JSON value is nested too deeply.",
    )


def scan(text: str, *, strict: bool = False) -> Node:
    """Scan `text` into a tree of spans. Raises: 22P02 with PostgreSQL's detail if it is not valid JSON."""
    try:
        scanner = _Scanner(text, strict=strict)
        root = scanner.node()
    except RecursionError:
        raise too_deep() from None
    if scanner.kind:
        raise scanner.unexpected("end of input")
    return root
