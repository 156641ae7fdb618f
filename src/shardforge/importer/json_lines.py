"""Reads a JSON Lines file as a table, with one object per line and one column per key."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from shardforge.importer.choices import FileError, shown
from shardforge.importer.forms import Exact, Json
from shardforge.importer.sheets import Row
from shardforge.importer.texts import lines_of
from shardforge.losses import Loss

_SUFFIXES: Final = (".jsonl", ".ndjson", ".json")
_BEGINS_AS_JSON: Final = re.compile(r'\s*\[?\s*\{\s*"(?:[^"\\]|\\.)*"\s*:').match
_INVALID_TEXT: Final = re.compile("[\0\ud800-\udfff]").search
_HINT: Final = 'JSON Lines has one object per line. pandas writes it with to_json(orient="records", lines=True).'


def is_json(file: Path, encoding: str) -> bool:
    """Whether a text file is JSON, judging by its extension or its first line."""
    return file.suffix.lower() in _SUFFIXES or _BEGINS_AS_JSON(next(lines_of(file, encoding), "")) is not None


class JsonLines:
    """A table whose columns are the keys of all lines, in the order in which they appear."""

    def __init__(self, file: Path, encoding: str) -> None:
        """Raises FileError."""
        self._file, self._encoding = file, encoding
        self.names = list({key: None for _, found in self._objects() for key in found})
        self.notes: list[str] = []
        self.losses: list[Loss] = []

    def rows(self) -> Iterator[Row]:
        """Yield the rows. A missing key is NULL."""
        for line, found in self._objects():
            yield line, [found.get(name) for name in self.names]

    def _objects(self) -> Iterator[tuple[int, dict[str, str | None]]]:
        # Keep numbers as text, since floats would round them.
        decoder = json.JSONDecoder(parse_int=Exact, parse_float=Exact, parse_constant=Exact, object_pairs_hook=_object)
        for number, line in enumerate(lines_of(self._file, self._encoding), 1):
            if not line.strip():
                continue
            location = f"{self._file.name}, line {number}"
            try:
                found = decoder.decode(line)
                if not isinstance(found, dict):
                    raise FileError(f"{location} is not a JSON object", _HINT)
                cells = {key: _cell(value) for key, value in found.items()}
            except json.JSONDecodeError as error:
                raise FileError(f"{location}: {error.msg} at character {error.pos + 1}", _HINT) from None
            except (ValueError, RecursionError) as error:
                raise FileError(f"{location}: {error}") from None
            if "\\u" in line and any(_INVALID_TEXT(key + (cell or "")) for key, cell in cells.items()):
                raise FileError(f"{location}: text cannot contain \\u0000, or half of a surrogate pair")
            yield number, cells


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for key, value in pairs:
        if key in found:
            raise ValueError(f"an object has the key {shown(key)} twice")
        found[key] = value
    return found


def _cell(value: Any) -> str | None:
    if value is None or isinstance(value, str):
        return value
    return Exact(_written(value)) if isinstance(value, bool) else Json(_written(value))


def _written(value: Any) -> str:
    if isinstance(value, dict):
        return "{" + ", ".join(f"{_written(key)}: {_written(item)}" for key, item in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(_written, value)) + "]"
    return value if isinstance(value, Exact) else json.dumps(value, ensure_ascii=False)
