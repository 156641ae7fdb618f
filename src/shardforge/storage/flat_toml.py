"""Writes the flat TOML files of a data directory, since the standard library can only read TOML. PURE."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

Value = str | int | Sequence[int] | Sequence[str]


def as_toml(values: Mapping[str, Value]) -> bytes:
    """Serialize the values, one per line."""
    return "".join(f"{name} = {_toml_value(value)}\n" for name, value in values.items()).encode()


def _toml_value(value: Value) -> str:
    if isinstance(value, int):
        return str(value)
    if isinstance(value, str):
        return f'"{"".join(map(_escaped, value))}"'
    return f"[{', '.join(_toml_value(item) for item in value)}]"


def _escaped(letter: str) -> str:
    if letter.isprintable() and letter not in '"\\':
        return letter
    return f"\\u{ord(letter):04x}" if ord(letter) <= 0xFFFF else f"\\U{ord(letter):08x}"
