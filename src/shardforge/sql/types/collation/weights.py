"""The collation order of most GNU C library locales, from a table that ships with the release. PURE.

A character has weights at four levels: its base letter, its accents, its case, and the character itself. Blanks and
punctuation have a weight only at the last level. A key contains the weights of the whole text, level by level:

    letters 01 accents 01 <count> cases 01 <count> characters [01 the text's bytes]

Trailing minimum weights in the accent and case levels are replaced by their count. The last level is enough to
reconstruct an ASCII text, so the text's bytes are appended only for other texts. The format is FROZEN, because indexes
store it.

PostgreSQL compares with `strcoll`, whose order differs from that of the library's own sort keys. These keys follow
`strcoll`: see `_turned`.

Source: ISO/IEC 14651, as implemented by GNU libc 2.36 in localedata/locales/iso14651_t1.
"""

from __future__ import annotations

import gzip
import re
from bisect import bisect_left
from collections.abc import Iterator
from functools import cache
from importlib.resources import files
from itertools import groupby
from typing import Final

from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import yield_point

WEIGHTS: Final = "glibc-2.36"
"""The name of the table and of its order."""
SEPARATOR: Final = b"\x01"
LEAST: Final = b"\x02"
"""The minimum weight, which denotes no accent and lower case."""
SKIPPED: Final = b"\xff"
"""The last-level placeholder for a character that has no weight at that level.

It preserves the positions of the other characters, so that those positions affect the order.
"""
CONTRACTIONS: Final = range(0xD800, 0xE000)
"""The surrogate code points, which never occur in text, are used to represent contractions."""
UNLISTED: Final = 0x10FFFF
"""Each byte of a character that is missing from the table gets the weights of this code point."""
FORWARD, BACKWARD, SIGN, _SEVERAL_SIGNS = "a", "0", "-", "="
"""The kinds of characters, as the weight table encodes them.

FORWARD is a letter, and BACKWARD is a digit or a combining mark. SIGN is a character without an accent weight, and
`_SEVERAL_SIGNS` is a character that is missing from the table.
"""
OVERLOOKING: Final = (b"00a", b"0-a")
"""Sequences of three character kinds in which the first character's accent weight is ignored."""
COUNTS: Final = tuple(SEPARATOR + bytes([byte]) for byte in range(LEAST[0], 255))
"""The terminators of a level, indexed by the number of trailing minimum weights that they replace."""
_BACKWARD_RUN: Final = re.compile(f"[^{FORWARD}]{{2,}}")
_DIGIT: Final = ord(BACKWARD)
_KIND, _CONTRACTED = 5, 6
_CACHE_CODE_LIMIT: Final = 0x20000
_PIECE: Final = 1024


class _Level(dict[int, str]):
    """One weight level as a `str.translate` table, with one character per byte. Lines are parsed on demand."""

    def __init__(self, lines: list[bytes], field: int) -> None:
        super().__init__()
        self._lines = lines
        self._field = field

    def __missing__(self, code: int) -> str:
        sought = b"%06x" % code
        line = self._lines[bisect_left(self._lines, sought)]
        if code != UNLISTED and line.startswith(sought):
            found = _field(line, self._field).decode("latin-1")
        elif self._field == _KIND:
            found = _SEVERAL_SIGNS
        else:
            found = _field(self._lines[-1], self._field).decode("latin-1") * len(chr(code).encode())
        if code < _CACHE_CODE_LIMIT:
            self[code] = found
        return found

    def of_ascii(self) -> bytes:
        """The level as a table for `bytes.translate`."""
        return bytes(ord(self[code] or "\0") for code in range(128)).ljust(256, b"\0")


def _field(line: bytes, position: int) -> bytes:
    return bytes.fromhex(line.split(b"\t")[position].decode())


class Weights:
    """The weight table. Each line has, in hex, a code point, four levels, a kind and a contraction's characters."""

    def __init__(self, lines: list[bytes]) -> None:
        self._levels = letters, _, cases, characters, kinds = [_Level(lines, field) for field in range(1, _CONTRACTED)]
        self.letters, self.cases, self.characters = letters.of_ascii(), cases.of_ascii(), characters.of_ascii()
        self.kinds = kinds.of_ascii()
        self.signs = bytes(code for code in range(128) if not letters[code])
        """The ASCII characters that have a weight only at the last level."""
        self._ascii = bytes.maketrans(self.characters[:128], bytes(range(128)))
        start, stop = (bisect_left(lines, b"%06x" % code) for code in (CONTRACTIONS.start, CONTRACTIONS.stop))
        self._codes = codes = {_field(line, _CONTRACTED).decode(): chr(int(line[:6], 16)) for line in lines[start:stop]}
        self._contraction = _any_of(sorted(codes, reverse=True))
        self._may_contract = re.compile(f"[{''.join(sorted({one[1] for one in codes}))}]").search
        changing = [one for one, code in codes.items() if one[2:] or one.translate(letters) != code.translate(letters)]
        self._open_ends = "".join({character for one in changing for character in one[:-1]})
        """The characters whose letter weight may depend on the characters that follow."""

    def key(self, text: str) -> bytes:
        """The sort key of a text."""
        if text.isascii() and len(text) < len(COUNTS):
            data = text.encode()
            letters, kinds = data.translate(self.letters, self.signs), data.translate(self.kinds)
            cases, count = data.translate(self.cases, self.signs).rstrip(LEAST), len(letters)
            accents = COUNTS[count - sum(map(kinds.count, OVERLOOKING)) if _DIGIT in kinds else count]
            characters = data.translate(self.characters)
            return b"".join((letters, SEPARATOR, accents, cases, COUNTS[count - len(cases)], characters))
        if len(text) <= _PIECE:
            letters, accents, cases, characters = self._level_weights(text)
        else:
            levels = zip(*map(self._level_weights, self._pieces(text)), strict=True)
            letters, accents, cases, characters = map(sliced.joined, levels)
        found = [letters, SEPARATOR, *_counted(accents), *_counted(cases), sliced.right_stripped(characters, SKIPPED)]
        return sliced.joined(found if text.isascii() else [*found, SEPARATOR, sliced.encoded(text)])

    def text(self, key: bytes) -> str:
        """Recover the text from its key."""
        levels = key.split(SEPARATOR, 4)
        return (levels[4] if len(levels) > 4 else levels[3].lstrip(b"\xff")[1:].translate(self._ascii)).decode()

    def beginning(self, prefix: str) -> bytes:
        """Return the key prefix that is shared by all texts that start with `prefix`."""
        return self._level_weights(prefix.rstrip(self._open_ends))[0]

    def _level_weights(self, text: str) -> list[bytes]:
        if self._may_contract(text):
            text = self._contraction.sub(lambda found: self._codes[found[0]], text)
        letters, accents, cases, characters, kinds = self._levels
        levels = (text, letters), (_turned(text, text.translate(kinds)), accents), (text, cases), (text, characters)
        return [one.translate(level).encode("latin-1") for one, level in levels]

    def _pieces(self, text: str) -> Iterator[str]:
        """Split a text into chunks without splitting any contraction."""
        start, longest = 0, max(map(len, self._codes))
        while start < len(text):
            yield_point()
            end = start + _PIECE
            if self._may_contract(text, end - longest, end + longest):
                found = self._contraction.finditer(text, start, end + longest)
                end = max([end, *(one.end() for one in found if one.start() < end)])
            yield text[start:end]
            start = end


def _turned(text: str, kinds: str) -> str:
    """Reorder characters for the accent level, in which runs of non-letters are read backwards.

    If a letter follows such a run, `strcoll` ignores the run's second-to-last character. As a result, "10 a" sorts
    before "10, a".
    """
    for run in reversed(list(_BACKWARD_RUN.finditer(kinds))) if BACKWARD in kinds else ():
        start, end = run.span()
        reversed_run = text[start:end][::-1]
        if end < len(kinds) and kinds[end - 1] != _SEVERAL_SIGNS:
            reversed_run = reversed_run[0] + reversed_run[2:]
        text = text[:start] + reversed_run + text[end:]
    return text


def _counted(level: bytes) -> tuple[bytes, bytes]:
    """Split a level into its weights without the trailing minimum ones, and the encoded count of those."""
    significant = sliced.right_stripped(level, LEAST)
    full, rest = divmod(len(level) - len(significant), len(COUNTS))
    return significant, SEPARATOR + b"\xff" * full + COUNTS[rest][1:]


def _any_of(texts: list[str]) -> re.Pattern[str]:
    """Build a pattern that tries sorted texts in order, and compares each distinct first character only once."""
    groups = groupby(texts, lambda text: text[0])
    return re.compile("|".join(f"{first}(?:{'|'.join(text[1:] for text in group)})" for first, group in groups))


@cache
def weights() -> Weights:
    """Return the weight table, loading it on first use."""
    return Weights(gzip.decompress(_file("tsv.gz")).split(b"\n"))


@cache
def served_locales() -> frozenset[str]:
    """The locales of the C library that have this order, such as `de_DE`."""
    return frozenset(_file("locales").decode().split())


def _file(ending: str) -> bytes:
    return files("shardforge.sql.types.collation").joinpath(f"{WEIGHTS}.{ending}").read_bytes()
