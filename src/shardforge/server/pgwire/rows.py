"""Builds and caches the *shape* of a result: its RowDescription, and an encoder for each column."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from shardforge.encoding.kept import TYPE_MARK
from shardforge.server.formats import REMEMBERED_MAX, Encoder, encoder, expand
from shardforge.server.pgwire import backend
from shardforge.server.pgwire.row_writer import RowWriter
from shardforge.sql.bind.tree import OutputColumn
from shardforge.sql.session.results.outcome import Row
from shardforge.sql.session.settings.values import Settings
from shardforge.sql.types.cells import CellWriter
from shardforge.sql.types.encodings import text_sender
from shardforge.sql.types.registry import type_by_oid
from shardforge.storage.rows.packing import packing_of
from shardforge.telemetry.counters import COMPILED

_STYLED: Final = frozenset({17, 1001, 700, 701, 1021, 1022, 1082, 1114, 1184, 1115, 1182, 1185, *range(3908, 3914)})
"""The types whose text format depends on settings: bytea, floats, dates and timestamps, with arrays and ranges.

The Python client parses only their default text formats exactly.
"""


class Shape:
    """The description and the encoders for one statement's rows in the requested formats."""

    __slots__ = ("columns", "description", "encoders", "version", "writer")

    def __init__(
        self,
        columns: Sequence[OutputColumn],
        encoders: list[Encoder],
        writer: RowWriter | None,
        description: bytes,
        version: int,
    ) -> None:
        self.columns = columns
        self.encoders = encoders
        self.writer = writer
        """The writer for the compiled build. None in the uncompiled build."""
        self.description = description
        """The RowDescription message."""
        self.version = version
        """The version of the settings that it depends on."""

    def write(self, rows: Sequence[Row], pieces: list[bytes], kind: bytes = b"D") -> int:
        """Append a message for each row, packed or not, to `pieces`, and return their total size."""
        if self.writer is not None:
            return self.writer.write(rows, pieces, kind)
        packing = packing_of(rows)
        return backend.data_rows(rows if packing is None else packing.values(rows), self.encoders, pieces, kind)


class Shapes:
    """The row shapes of one session, cached until a setting that they depend on changes."""

    def __init__(self, settings: Settings, *, is_kept: bool) -> None:
        """`is_kept` is set for the Python client, which gets type names, and text formats that it can parse exactly."""
        self.settings = settings
        self._is_kept = is_kept
        self._version = -1
        self._encoders: dict[tuple[int, int], Encoder] = {}
        self._shapes: dict[tuple[int, Sequence[int]], Shape] = {}
        """The shapes, keyed by the identity of the columns, which the shape keeps alive."""

    def of(self, columns: Sequence[OutputColumn], formats: Sequence[int]) -> Shape:
        """Return the shape for rows with these columns and formats."""
        if self.settings.meaning_version != self._version:
            self._version = self.settings.meaning_version
            self._encoders.clear()
            self._shapes.clear()
        key = (id(columns), formats)
        found = self._shapes.get(key)
        if found is None:
            if len(self._shapes) >= REMEMBERED_MAX:
                self._shapes.clear()
            forms = expand(formats, len(columns), "result")
            encoders = [self._encoder(column.type, form) for column, form in zip(columns, forms, strict=True)]
            writer = RowWriter(self._cells(columns, forms), encoders) if COMPILED else None
            found = Shape(columns, encoders, writer, self._description(columns, forms), self._version)
            self._shapes[key] = found
        return found

    def _cells(self, columns: Sequence[OutputColumn], forms: Sequence[int]) -> list[CellWriter]:
        return [
            CellWriter(one.type, form == 1, self._settings_for(one.type))
            for one, form in zip(columns, forms, strict=True)
        ]

    def _encoder(self, type_oid: int, form: int) -> Encoder:
        found = self._encoders.get((type_oid, form))
        if found is None:
            found = self._encoders[type_oid, form] = encoder(type_oid, form, self._settings_for(type_oid))
        return found

    def _settings_for(self, type_oid: int) -> Settings:
        settings = self.settings
        if not self._is_kept or type_oid not in _STYLED:
            return settings
        if settings.datestyle.startswith("ISO") and settings.extra_float_digits > 0 and settings.bytea_output == "hex":
            return settings
        return Settings({"timezone": settings.timezone})

    def _description(self, columns: Sequence[OutputColumn], formats: Sequence[int]) -> bytes:
        to_bytes = text_sender(self.settings)
        return backend.row_description(
            (to_bytes(self._name(c)), c.table, max(c.attnum, 0), c.type, type_by_oid(c.type).length, c.typmod, form)
            for c, form in zip(columns, formats, strict=True)
        )

    def _name(self, column: OutputColumn) -> str:
        if not self._is_kept:
            return column.name
        return f"{column.name}{TYPE_MARK}{self.settings.catalog.format_type(column.type, column.typmod)}"
