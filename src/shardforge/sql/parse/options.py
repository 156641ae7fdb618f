"""Reads option lists, which the parser returns as DefElem nodes without validating their names. PURE.

Source: PostgreSQL 15, src/backend/commands/define.c.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Any

from shardforge.errors import QueryError
from shardforge.sql.parse.statements import Node


def options_by_name(options: Iterable[Node], known: Collection[str] | None = None) -> dict[str, Any]:
    """Map each option's name to its argument node, or None. Raises: 42601 if one is repeated or not in `known`.

    A caller that omits `known` must reject unknown options itself.
    """
    found: dict[str, Any] = {}
    for option in options:
        element = option["DefElem"]
        name = element["defname"]
        if name in found:
            raise QueryError("conflicting or redundant options", "42601")
        if known is not None and name not in known:
            raise QueryError(f'option "{name}" not recognized', "42601")
        found[name] = element.get("arg")
    return found


def flag(name: str, argument: Node | None) -> bool:
    """The value of an option that is on or off. Raises: 42601."""
    match argument:
        case None:
            return True
        case {"Boolean": value}:
            return bool(value.get("boolval"))
        case {"Integer": value} if value.get("ival", 0) in (0, 1):
            return bool(value.get("ival"))
        case {"String": {"sval": word}} if word.lower() in ("true", "on", "false", "off"):
            return word.lower() in ("true", "on")
    raise QueryError(f"{name} requires a Boolean value", "42601")


def constant_text(arg: Node) -> str:
    """Convert an option's Integer, Float, Boolean or String value to text. Any other node yields an empty string."""
    match arg:
        case {"Integer": number}:
            return str(number.get("ival", 0))
        case {"Boolean": truth}:
            return "true" if truth.get("boolval") else "false"
    (constant,) = arg.values()
    return str(constant.get("sval", constant.get("fval", "")))
