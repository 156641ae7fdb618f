"""Splits the stream of a text or CSV COPY FROM into lines. PURE.

The first line may end with a newline, a carriage return or both. All other lines must use the same terminator.

Source: PostgreSQL 15, CopyReadLine and CopyReadLineText in src/backend/commands/copyfromparse.c.
"""

from __future__ import annotations

import re
from collections.abc import Callable

from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.copy.format import CopyFormat
from shardforge.sql.copy.long import match_end
from shardforge.sql.types.encodings import Decoder

_TEXT_LINE = re.compile(r"[^\\\r\n]*+(?:\\[^.][^\\\r\n]*+)*+", re.DOTALL)
_TEXT_TO_END = re.compile(r"(?:[^\\\r\n]++|\\.)*+", re.DOTALL)


class _CsvLine:
    """Finds the end of a CSV line, which is the first line end outside quotes."""

    def __init__(self, form: CopyFormat) -> None:
        quote, escape = re.escape(form.quote), re.escape(form.escape)
        inside = (
            f"[^{quote}]*+"
            if quote == escape
            else f"[^{quote}{escape}]*+(?:{escape}[{quote}{escape}]?[^{quote}{escape}]*+)*+"
        )
        self._whole = re.compile(f"[^{quote}\r\n]*+(?>(?:{quote}{inside}{quote}[^{quote}\r\n]*+)*)")
        self._outside = re.compile(f"[^{quote}\r\n]*+")
        self._inside = re.compile(inside)
        self._quote, self._escape = form.quote, form.escape

    def end(self, text: str, start: int) -> int:
        """Return the end of the line at `start`, or the position of an unclosed quote."""
        if len(text) - start <= sliced.PIECE:
            found = self._whole.match(text, start)
            assert found is not None, "a line may be empty"
            return found.end()
        while True:
            opening = match_end(self._outside, text, start, self._quote)
            if text[opening : opening + 1] != self._quote:
                return opening
            closing = match_end(self._inside, text, opening + 1, self._escape)
            if closing == len(text):
                return opening
            start = closing + 1


def _text_end(text: str, start: int) -> int:
    """Return where the line at `start` ends in the text format."""
    return match_end(_TEXT_LINE, text, start, "\\")


def bad_format(message: str, *, hint: str = "") -> QueryError:
    """Return the error 22P04, for a malformed COPY stream."""
    return QueryError(message, "22P04", hint=hint)


class LineReader:
    """Splits a COPY FROM stream into lines. Each call takes bytes, and returns the lines that they complete.

    An error in the next line is stored in `failure` instead of being raised. The caller raises it after processing the
    preceding lines.
    """

    def __init__(self, form: CopyFormat) -> None:
        self._csv = form.csv
        self._line_end: Callable[[str, int], int] = _CsvLine(form).end if form.csv else _text_end
        self._quote = form.quote if form.csv else ""
        self._decoder = Decoder(form.encoding)
        self._pieces: list[str] = []
        self._size = 0
        self._parse_threshold = 0
        """Parsing waits until this many characters are buffered, so that a long line is not rescanned per piece."""
        self.eol = form.line_end
        """The line terminator. It is empty until the first line has ended."""
        self.ended = False
        """Whether the end-of-data marker has been read. What follows it is ignored."""
        self.failure: QueryError | None = None

    def feed(self, data: bytes) -> list[str]:
        """Return the lines that `data` completes."""
        return self._take(self._decoder.feed(data), final=False)

    def finish(self) -> list[str]:
        """Return the last line, if the stream does not end with a line end."""
        return self._take(self._decoder.feed(b"", final=True), final=True)

    def _take(self, text: str, *, final: bool) -> list[str]:
        if self.ended or self.failure is not None:
            return []
        self._pieces.append(text)
        self._size += len(text)
        decode_error = self._decoder.failure
        if self._size < self._parse_threshold and not final and decode_error is None:
            return []
        buffered = "".join(self._pieces)
        lines, rest = self._cut(buffered, final=final and decode_error is None)
        self._pieces, self._size, self._parse_threshold = [rest], len(rest), 2 * len(rest)
        if decode_error is not None:
            self._fail(decode_error)
        return lines

    def _fail(self, error: QueryError) -> None:
        """Record the first error, unless it comes after the end-of-data marker."""
        if self.failure is None and not self.ended:
            self.failure = error

    def _cut(self, text: str, *, final: bool) -> tuple[list[str], str]:
        """Return the complete lines of a text, and the rest."""
        self.eol = self.eol or self._first_terminator(text, final=final)
        if len(text) > sliced.PIECE and not (self.eol and self.eol in text[: sliced.PIECE]):
            lines, rest = self._split_lines_slow(text, final=final)
        elif self.eol and self._is_plain(text):
            yield_point()
            lines = text.split(self.eol)
            rest = lines.pop()
        elif not self.eol and "\n" not in text and "\r" not in text and "\\." not in text:
            lines, rest = [], text
        else:
            lines, rest = self._split_lines_slow(text, final=final)
        if final and rest:
            lines.append(rest)
            rest = ""
        return lines, rest

    def _is_plain(self, text: str) -> bool:
        """Whether the text can simply be split at `eol`: it has no quote, marker, escaped end or other line end."""
        if "\\." in text or (self._csv and self._quote in text):
            return False
        if not self._csv and ("\\\n" in text or "\\\r" in text):
            return False
        if self.eol == "\n":
            return "\r" not in text
        if self.eol == "\r":
            return "\n" not in text
        return text.count("\r") == text.count("\n") == text.count("\r\n")

    def _first_terminator(self, text: str, *, final: bool) -> str:
        """Return the first line's terminator, or "" if it cannot be determined yet."""
        ends = [at for at in (text.find("\n"), text.find("\r")) if at >= 0]
        if not ends:
            return ""
        if self._csv:
            at = self._line_end(text, 0)
        else:
            at = min(ends)
            if text[at - 1 : at] == "\\":  # it may be an escaped part of the data
                at = match_end(_TEXT_TO_END, text, 0, "\\")
        end_of_line = text[at : at + 2]
        if end_of_line[:1] not in ("\r", "\n") or (end_of_line == "\r" and not final):
            return ""
        return end_of_line if end_of_line == "\r\n" else end_of_line[0]

    def _split_lines_slow(self, text: str, *, final: bool) -> tuple[list[str], str]:
        lines: list[str] = []
        start, eol = 0, self.eol
        while True:
            end = self._line_end(text, start)
            if self._csv and end == start + 2 and text.startswith("\\.", start) and text[end : end + 1] in ("\r", "\n"):
                self.ended = True
                return lines, ""
            if eol and text.startswith(eol, end):
                lines.append(text[start:end])
                start = end + len(eol)
                continue
            if text.startswith("\\.", end):
                return self._end_of_data(lines, text, start, end, final=final)
            if text[end : end + 1] in ("\r", "\n") and (final or "\n" in (eol, text[end]) or len(text) > end + 1):
                self._fail(self._wrong_terminator_error(text[end]))
                return lines, ""
            return lines, text[start:]

    def _end_of_data(self, lines: list[str], text: str, start: int, end: int, *, final: bool) -> tuple[list[str], str]:
        """Handle the text format's end-of-data marker. A line end must follow it, and a last line may precede it."""
        after, eol = text[end + 2 : end + 4], self.eol or "\n"
        if eol.startswith(after) and after != eol and not final:
            return lines, text[start:]
        last = not after and start == end  # like any last line, the marker may lack a terminator
        if not after.startswith(eol) and not last:
            other = after[:1] in ("\r", "\n") and not (eol == "\r\n" and after[0] == "\r")
            fault = "does not match previous newline style" if other else "corrupt"
            self._fail(bad_format(f"end-of-copy marker {fault}"))
            return lines, ""
        self.ended = True
        if end > start:
            lines.append(text[start:end])
        return lines, ""

    def _wrong_terminator_error(self, character: str) -> QueryError:
        name, letter = ("carriage return", "r") if character == "\r" else ("newline", "n")
        if self._csv:
            return bad_format(f"unquoted {name} found in data", hint=f"Use quoted CSV field to represent {name}.")
        return bad_format(f"literal {name} found in data", hint=f'Use "\\{letter}" to represent {name}.')
