"""A file's bytes as text."""

from __future__ import annotations

import codecs
from collections.abc import Iterator
from pathlib import Path

from shardforge.importer.choices import FileError

_MARKS = (
    (codecs.BOM_UTF8, "utf-8-sig"),
    (codecs.BOM_UTF32_LE, "utf-32"),
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)
_BLOCK = 1 << 20


def encoding_of(file: Path, given: str = "") -> str:
    """The encoding of a text file: the given one, the one that it marks, or UTF-8. Raises FileError."""
    if given:
        try:
            "".encode(given)  # refuses codecs that are not for texts, too
            return codecs.lookup(given).name
        except LookupError:
            raise FileError(f'there is no encoding "{given}"') from None
    with file.open("rb") as source:
        start = source.read(4)
        for mark, name in _MARKS:
            if start.startswith(mark):
                return name
        source.seek(0)
        decoder, line = codecs.getincrementaldecoder("utf-8")(), 1
        while True:
            block = source.read(_BLOCK)
            if b"\0" in block:
                line += block.count(b"\n", 0, block.index(b"\0"))
                hint = "If the file is in UTF-16, say so: --encoding utf-16-le"
                raise FileError(f"{file.name}, line {line}: a text cannot hold the byte 0", hint)
            try:
                line += decoder.decode(block, final=not block).count("\n")
            except UnicodeDecodeError as error:
                line += error.object[: error.start].count(b"\n")
                raise FileError(
                    f"{file.name}, line {line}: byte 0x{error.object[error.start]:02x} is not UTF-8",
                    "Name the file's encoding, for instance --encoding cp1252 (Windows, Western Europe).",
                ) from None
            if not block:
                return "utf-8"


def lines_of(file: Path, encoding: str) -> Iterator[str]:
    """The lines of a text file with their ends, and without a byte-order mark. Raises FileError."""
    with file.open(encoding=encoding, newline="") as source:
        try:
            for number, line in enumerate(source, 1):
                if "\0" in line:
                    raise FileError(f"{file.name}, line {number}: a text cannot hold the character 0")
                yield line.removeprefix("\ufeff") if number == 1 else line
        except UnicodeError as error:
            raise FileError(f"{file.name} is not all in {encoding}: {error}", "Choose with --encoding.") from None
