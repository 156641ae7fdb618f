"""Reads PostgreSQL's log as a stream of entries. Source: PostgreSQL 18, chapter 19.8."""

from __future__ import annotations

import csv
import gzip
import json
import re
import zlib
from collections.abc import Callable, Iterable, Iterator
from io import BufferedIOBase
from itertools import chain
from pathlib import Path
from typing import Final, NamedTuple

from shardforge.errors import QueryError

ENTRY_BYTES_MAX: Final = 4 << 20
"""Longer entries are skipped."""
_SEVERITY: Final = (
    r"(?P<severity>LOG|DETAIL|ERROR|FATAL|PANIC|WARNING|NOTICE|INFO|DEBUG|HINT|QUERY|CONTEXT|LOCATION|STATEMENT)"
    r":  (?:00000: )?"
)
_STDERR: Final = re.compile(r"(?!\t)(?P<prefix>.{0,500}?)" + _SEVERITY)
_TIME: Final = r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d(?:\.\d+)? [\w+-]+?"
_CSV: Final = re.compile(_TIME + r',(?:"[^"]*")*,(?:"[^"]*")*,\d+,(?:"[^"]*")?,[0-9a-f]+\.[0-9a-f]+,\d+,')
_ESCAPES: Final = {
    **dict.fromkeys("mts", _TIME),
    **dict.fromkeys("plx", r"\d+"),
    "c": r"[0-9a-f]+\.[0-9a-f]+",
    "e": r"\w{5}",
    "n": r"\d+\.\d{3}",
    "r": r"(?:\S*?\(\d+\)|\[local\]|)",
    "%": "%",
}
_USUAL_FIELDS: Final = tuple(
    re.compile(pattern)
    for pattern in (
        r"\[(?P<p>\d+)(?:-\d+)?\]",
        r"(?P<u>[\w.-]+)@(?P<d>[\w.-]+)",
        r"\buser=(?P<u>[^\s,]+)",
        r"\b(?:db|database)=(?P<d>[^\s,]+)",
    )
)
"""Fallback patterns for a log that was written with a log_line_prefix other than the source's current one."""
_CSV_FIELDS: Final = (5, 1, 2, 22, 11, 13, 14)
_JSON_FIELDS: Final = ("session_id", "user", "dbname", "application_name", "error_severity", "message", "detail")


class Entry(NamedTuple):
    """One log message. Fields that the log does not record are empty."""

    session: str
    user: str
    database: str
    application: str
    severity: str
    message: str
    detail: str = ""


class LogReader:
    """Reads the log files of one server, and counts the entries that are malformed or too long."""

    def __init__(self, line_prefix: str, encoding: str = "utf-8") -> None:
        self.unreadable = 0
        self._prefix = _pattern_of(line_prefix)
        self._encoding = encoding

    def entries(self, path: Path, advance: Callable[[int], None]) -> Iterator[Entry]:
        """Yield the entries of a file, calling `advance` with the number of bytes read so far. Raises: 58030."""
        try:
            with path.open("rb") as file:
                is_gzip, seekable = file.peek(2).startswith(b"\x1f\x8b"), file.seekable()
                for count, entry in enumerate(self._entries(gzip.GzipFile(fileobj=file) if is_gzip else file)):
                    if seekable and not count % 1000:
                        advance(file.tell())
                    yield entry
        except (OSError, zlib.error) as error:
            raise QueryError(f'could not read "{path}": {error}', "58030") from None

    def _entries(self, file: BufferedIOBase) -> Iterator[Entry]:
        lines = self._lines(file)
        for first in lines:
            all_lines: Iterable[str] = chain([first], lines)
            if first.endswith("\r\n"):  # otherwise a carriage return is part of its statement
                all_lines = (line.replace("\r\n", "\n") for line in all_lines)
            if first.startswith('{"timestamp"'):
                return self._json(all_lines)
            if _CSV.match(first):
                return self._csv(all_lines)
            if _STDERR.match(first):
                return self._stderr(all_lines)
        return iter(())

    def _lines(self, file: BufferedIOBase) -> Iterator[str]:
        """Yield the lines of a file. A truncated or overlong line has no trailing newline."""
        try:
            while line := file.readline(ENTRY_BYTES_MAX):
                yield line.decode(self._encoding, "replace")
                while line and not line.endswith(b"\n"):
                    line = file.readline(ENTRY_BYTES_MAX)
        except EOFError:
            yield "\t"  # the gzip file is truncated, so its last entry may be incomplete

    def _records(self, lines: Iterable[str], begins: Callable[[str], object]) -> Iterator[str]:
        """Join the lines of each entry. An incomplete entry is yielded as an empty string."""
        buffered: list[str] = []
        remaining = ENTRY_BYTES_MAX
        for line in chain(lines, [""]):
            if remaining < ENTRY_BYTES_MAX and (not line or begins(line)):
                self.unreadable += remaining < 0
                yield "" if remaining < 0 else "".join(buffered)[:-1]
                buffered, remaining = [], ENTRY_BYTES_MAX
            remaining = remaining - len(line) if line.endswith("\n") else -1
            if remaining >= 0:
                buffered.append(line)

    def _json(self, lines: Iterable[str]) -> Iterator[Entry]:
        for line in lines:
            try:
                fields = dict(json.loads(line))
            except ValueError, TypeError:
                self.unreadable += 1
            else:
                yield Entry(*(str(fields.get(name, "")) for name in _JSON_FIELDS))

    def _csv(self, lines: Iterable[str]) -> Iterator[Entry]:
        csv.field_size_limit(max(csv.field_size_limit(), ENTRY_BYTES_MAX))
        for record in filter(None, self._records(lines, _CSV.match)):
            try:
                fields = next(csv.reader([record], strict=True))
                yield Entry(*(fields[at] for at in _CSV_FIELDS))
            except csv.Error, IndexError:
                self.unreadable += 1

    def _stderr(self, lines: Iterable[str]) -> Iterator[Entry]:
        """Parse the stderr format.

        A message and its detail are written together, so sessions do not interleave them.
        """
        pending: Entry | None = None
        for record in chain(self._records(lines, lambda line: line[0] != "\t"), [""]):
            found = _STDERR.match(record)
            message = record[found.end() :].replace("\n\t", "\n") if found else ""
            is_detail = found is not None and found["severity"] == "DETAIL"
            if pending is not None:
                yield pending._replace(detail=message) if is_detail else pending
            pending = None if found is None or is_detail else self._entry(found["prefix"], found["severity"], message)
            if pending is not None and _STDERR.match(message):  # an application name can forge a prefix and severity
                pending = pending._replace(user="")

    def _entry(self, prefix: str, severity: str, message: str) -> Entry:
        exact = self._prefix.fullmatch(prefix)
        matches = [exact] if exact else [one for usual in _USUAL_FIELDS for one in [*usual.finditer(prefix)][::-1]]
        fields = {name: text for one in matches for name, text in one.groupdict("").items()}
        if len({one["u"] for one in matches if "u" in one.re.groupindex}) > 1:
            fields["u"] = ""
        session, process, user, database, application = (fields.get(name, "") for name in "cpuda")
        return Entry(session or process, user, database, application, severity, message)


def _pattern_of(line_prefix: str) -> re.Pattern[str]:
    """Build a pattern for the output of log_line_prefix. Each group is named after the letter of its escape."""
    pattern = ""
    for width, letter, plain in re.findall(r"%(-?\d*)(.)|([^%]+)", line_prefix):
        if plain or letter == "q":
            pattern += re.escape(plain)
            continue
        field = _ESCAPES.get(letter, ".*?" if letter in "abi" else r"\S*?")
        if letter == "a" and "(?P<u>" not in pattern:
            field = ".*"  # the client controls this name, so trust only the last field that looks like a user
        if letter in "cpuda" and f"(?P<{letter}>" not in pattern:
            field = f"(?P<{letter}>{field})"
        pattern += f" *{field} *" if width else field
    return re.compile(pattern)
