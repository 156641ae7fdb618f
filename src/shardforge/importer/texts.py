"""Decodes a text file into lines."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from shardforge.importer.choices import FileError

_INVALID: Final = re.compile("[\0\udc80-\udcff]").search
"""Finds a NUL, which SQL text cannot contain, or a byte that `surrogateescape` has marked as undecodable."""
_HINT: Final = (
    "Specify the file's encoding: --encoding utf-16 for Unicode text from Excel or PowerShell"
    " (utf-16-le if it has no byte-order mark), or --encoding cp1252 for Windows in Western Europe."
)


def lines_of(file: Path, encoding: str) -> Iterator[str]:
    """Yield the lines with their line endings, and without a byte-order mark. Raises FileError."""
    encoding = encoding or "UTF-8"
    try:
        with file.open(encoding=encoding, errors="surrogateescape", newline="") as source:
            for number, line in enumerate(source, 1):
                if invalid := _INVALID(line):
                    byte = ord(invalid[0]) & 0xFF
                    raise FileError(f"{file.name}, line {number}: byte 0x{byte:02x} is not {encoding} text", _HINT)
                yield line.removeprefix("\ufeff") if number == 1 else line
    except LookupError:
        raise FileError(f'there is no encoding "{encoding}"', _HINT) from None
    except UnicodeError as error:
        raise FileError(f"{file.name} is not {encoding} text: {error}", _HINT) from None
