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
        escaped = "".join(
            f"\\u{ord(letter):04x}" if letter in '"\\' or not letter.isprintable() else letter for letter in value
        )
        return f'"{escaped}"'
    return f"[{', '.join(_toml_value(item) for item in value)}]"
