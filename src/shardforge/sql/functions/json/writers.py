"""Inner loops that write records and value lists as JSON text, with the most common types inlined. PURE.

This module is written to be compiled by mypyc. `build` has the SQL functions and the writers for all other types.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final, final

from shardforge.encoding.json_texts import json_string
from shardforge.scheduler import sliced
from shardforge.sql.types import oids
from shardforge.sql.types.base import TypeSettings
from shardforge.sql.types.cells import json_timestamp, offsets_of
from shardforge.sql.types.json.jsonb import Jsonb
from shardforge.telemetry.counters import COMPILED

Writer = Callable[[TypeSettings, Any], str]

_OTHER: Final = 0
_INTEGER: Final = 1
_TEXT: Final = 2
_BOOL: Final = 3
_JSONB: Final = 4
_TIMESTAMP: Final = 5
_TIMESTAMPTZ: Final = 6
_KINDS: Final = {
    oids.INT2: _INTEGER,
    oids.INT4: _INTEGER,
    oids.INT8: _INTEGER,
    oids.TEXT: _TEXT,
    oids.VARCHAR: _TEXT,
    oids.BPCHAR: _TEXT,
    oids.NAME: _TEXT,
    oids.UNKNOWN: _TEXT,
    oids.BOOL: _BOOL,
    oids.JSONB: _JSONB,
    oids.TIMESTAMP: _TIMESTAMP,
    oids.TIMESTAMPTZ: _TIMESTAMPTZ,
}


@final
class ValueWriter:
    """Writes the values of one type."""

    def __init__(self, oid: int, general: Writer) -> None:
        """`general` is the fallback, which can write any non-NULL value of the type."""
        self.kind = _KINDS.get(oid, _OTHER)
        self._general = general

    def text(self, settings: TypeSettings, value: object) -> str:
        """A value, or NULL, as JSON."""
        if value is None:
            return "null"
        kind = self.kind
        if kind == _TEXT and isinstance(value, str):
            return json_string(value)
        if kind == _INTEGER and type(value) is int:
            return str(value)
        if kind == _BOOL:
            return "true" if value else "false"
        if kind == _JSONB and isinstance(value, Jsonb):
            return value.text()
        if kind >= _TIMESTAMP and COMPILED and isinstance(value, int):
            found = json_timestamp(value, offsets_of(settings.timezone) if kind == _TIMESTAMPTZ else None)
            if found is not None:
                return f'"{found}"'
        return self._general(settings, value)


@final
class RecordWriter:
    """Writes records with a fixed list of fields."""

    def __init__(self, names: Sequence[str], writers: list[ValueWriter]) -> None:
        self._names = [json_string(name) + ":" for name in names]
        self._writers = writers

    def text(self, settings: TypeSettings, record: Sequence[Any], separator: str) -> str:
        """A record as an object."""
        names = self._names
        fields = [names[place] + writer.text(settings, record[place]) for place, writer in enumerate(self._writers)]
        return sliced.enclosed("{", fields, separator, "}")


def members_text(writers: list[ValueWriter], settings: TypeSettings, values: Sequence[Any]) -> str | None:
    """Fast path of json_build_object for a few arguments. Returns None unless all keys are text."""
    members: list[str] = []
    for at in range(0, len(values), 2):
        key = values[at]
        if writers[at].kind != _TEXT or not isinstance(key, str):
            return None
        members.append(f"{json_string(key)} : {writers[at + 1].text(settings, values[at + 1])}")
    return sliced.enclosed("{", members, ", ", "}")
