"""Statements with named parameters, written `:name`."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple


class Repeated(NamedTuple):
    """A parameter that stands for one piece of SQL a row, as an ORM writes lists. `{}` marks a value in the piece."""

    piece: str
    rows: Sequence[Sequence[object]]
    separator: str


def listed(values: Iterable[object]) -> Repeated:
    """The items of an IN list, each a parameter of its own."""
    return Repeated("{}", [(value,) for value in values], ", ")


def filled(template: str, parameters: Mapping[str, object]) -> tuple[str, list[object]]:
    """The text and the values of a statement, as psycopg takes them."""
    values: list[object] = []

    def placeholders(match: re.Match[str]) -> str:
        value = parameters[match[1]]
        if not isinstance(value, Repeated):
            values.append(value)
            return "%s"
        values.extend(item for row in value.rows for item in row)
        return value.separator.join([value.piece.replace("{}", "%s")] * len(value.rows))

    return re.sub(r"(?<![:\w]):([a-z_]+)", placeholders, template.replace("%", "%%")), values


def named_blocks(file: Path) -> dict[str, list[str]]:
    """The statements under each line `-- name: NAME` of a file. A semicolon at the end of a line ends a statement."""
    parts = re.split(r"(?m)^-- name: (.+)\n", file.read_text(encoding="utf-8"))
    blocks = (re.sub(r"(?m)^--.*\n", "", block) for block in parts[2::2])
    return {
        name: [statement.strip() for statement in block.split(";\n") if statement.strip()]
        for name, block in zip(parts[1::2], blocks, strict=True)
    }
