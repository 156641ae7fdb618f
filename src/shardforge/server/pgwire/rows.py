"""How the rows of a statement travel to one client: their description, and an encoder for each column."""

from __future__ import annotations

from collections.abc import Sequence

from shardforge.server.formats import REMEMBERED_MAX, Encoder, encoder, expand
from shardforge.server.pgwire import backend
from shardforge.sql.bind.tree import OutputColumn
from shardforge.sql.session.settings.values import Settings
from shardforge.sql.types.encodings import text_sender
from shardforge.sql.types.registry import type_by_oid


class Shape:
    """How the rows of one statement travel in the formats asked for."""

    __slots__ = ("columns", "description", "encoders", "version")

    def __init__(
        self, columns: Sequence[OutputColumn], encoders: list[Encoder], description: bytes, version: int
    ) -> None:
        self.columns = columns
        self.encoders = encoders
        self.description = description
        """The RowDescription message."""
        self.version = version
        """The version of the settings that it depends on."""


class Shapes:
    """The row shapes of one session, remembered until a setting that they depend on changes."""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self._version = -1
        self._encoders: dict[tuple[int, int], Encoder] = {}
        self._shapes: dict[tuple[int, Sequence[int]], Shape] = {}
        """The shapes, by the identity of the columns, which a shape keeps alive."""

    def of(self, columns: Sequence[OutputColumn], formats: Sequence[int]) -> Shape:
        """The shape of rows of `columns`."""
        if self.settings.version != self._version:
            self._version = self.settings.version
            self._encoders.clear()
            self._shapes.clear()
        key = (id(columns), formats)
        found = self._shapes.get(key)
        if found is None:
            if len(self._shapes) >= REMEMBERED_MAX:
                self._shapes.clear()
            forms = expand(formats, len(columns), "result")
            encoders = [self._encoder(column.type, form) for column, form in zip(columns, forms, strict=True)]
            found = Shape(columns, encoders, _description(columns, forms, self.settings), self._version)
            self._shapes[key] = found
        return found

    def _encoder(self, type_oid: int, form: int) -> Encoder:
        found = self._encoders.get((type_oid, form))
        if found is None:
            found = self._encoders[type_oid, form] = encoder(type_oid, form, self.settings)
        return found


def _description(columns: Sequence[OutputColumn], formats: Sequence[int], settings: Settings) -> bytes:
    to_bytes = text_sender(settings)
    return backend.row_description(
        (to_bytes(c.name), c.table, max(c.attnum, 0), c.type, type_by_oid(c.type).length, c.typmod, form)
        for c, form in zip(columns, formats, strict=True)
    )
