"""Parses the WITH (...) options of publications and subscriptions.

Source: PostgreSQL 15, commands/define.c.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from shardforge.errors import QueryError
from shardforge.sql.ddl.context import Node
from shardforge.sql.ddl.names import strings
from shardforge.sql.parse.options import constant_text


class Options:
    """The options of one statement, as strings."""

    def __init__(self, items: Iterable[Node], known: Collection[str], kind: str) -> None:
        """Raises: 42601 for an unknown or duplicate option."""
        self._given: dict[str, str | None] = {}
        for item in items:
            name = item["DefElem"]["defname"]
            if name not in known:
                raise QueryError(f'unrecognized {kind} parameter: "{name}"', "42601")
            if name in self._given:
                position = item["DefElem"].get("location", -1) + 1
                raise QueryError("conflicting or redundant options", "42601", position=position)
            self._given[name] = _text(item["DefElem"].get("arg"))

    def __contains__(self, name: str) -> bool:
        return name in self._given

    def text(self, name: str, default: str = "") -> str:
        """Return a string option. Raises: 42601 if it has no value."""
        found = self._given.get(name, default)
        if found is None:
            raise QueryError(f"{name} requires a parameter", "42601")
        return found

    def flag(self, name: str, *, default: bool, also_true: str = "") -> bool:
        """Return a Boolean option. Raises: 42601 for an invalid value."""
        if name not in self._given:
            return default
        text = (self._given[name] or "true").lower()
        if text == also_true:
            return True
        if text not in ("true", "on", "1", "false", "off", "0"):
            raise QueryError(f"{name} requires a Boolean value", "42601")
        return text in ("true", "on", "1")


def _text(value: Node | None) -> str | None:
    match value:
        case None:
            return None
        case {"TypeName": {"names": names}}:
            return ".".join(strings(names))
    return constant_text(value)
