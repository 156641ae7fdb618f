"""Parses the control file of an extension. PURE.

Source: PostgreSQL 15, sections 20.1.2 and 38.17.1; `no_relocate` is from PostgreSQL 16.
"""

from __future__ import annotations

import re
from pathlib import PurePosixPath
from typing import Any, Final, NamedTuple

from shardforge.errors import DatabaseError, QueryError, unsupported
from shardforge.sql.types.boolean import parse_bool
from shardforge.sql.types.encodings import UTF8, encoding_named

_LINE: Final = re.compile(r"\s*+(?:([\w.]++)\s*+=?+\s*+(?:'((?:[^'\\]|\\.|'')*+)'|([-+\w.:/]++))\s*+)?(?:#.*)?")
_ESCAPE: Final = re.compile(r"''|\\([0-7]{1,3})|\\(.)")
_LETTERS: Final = dict(zip("bfnrt", "\b\f\n\r\t", strict=True))
_NAME: Final = r'"((?:[^"]|"")++)"|([^\s,"]++)'
_NAMES: Final = re.compile(rf"\s*+(?:(?:{_NAME})\s*+(?:,\s*+(?:{_NAME})\s*+)*)?")


class Control(NamedTuple):
    """The parameters of a control file. The fields have the parameters' names."""

    default_version: str | None = None
    directory: str = ""
    """The subfolder with the scripts and the secondary control files."""
    comment: str | None = None
    encoding: str = UTF8
    module_pathname: str | None = None
    requires: tuple[str, ...] = ()
    no_relocate: tuple[str, ...] = ()
    superuser: bool = True
    trusted: bool = False
    relocatable: bool = False
    schema: str | None = None


def parse_control(text: str, file: str, primary: Control | None = None) -> Control:
    """Parse a control file. A secondary one overrides values in `primary`. Raises: 42601, 22023, 42704, 0A000."""
    parameters: dict[str, Any] = {}
    for number, line in enumerate(text.split("\n"), 1):
        if (match := _LINE.fullmatch(line)) is None:
            raise QueryError(f'syntax error in file "{file}" line {number}', "42601")
        name, quoted, plain = match.groups()
        if name is None:
            continue
        if name.lower() in ("include", "include_if_exists", "include_dir"):
            raise unsupported(f'"{name}" in the control file "{file}"')
        if name not in Control._fields:
            raise QueryError(f'unrecognized parameter "{name}" in file "{file}"', "42601")
        if primary is not None and name in ("directory", "default_version"):
            raise QueryError(f'parameter "{name}" cannot be set in a secondary extension control file', "42601")
        parameters[name] = _value(name, plain or _ESCAPE.sub(_unescaped, quoted).partition("\0")[0])
    control = (primary or Control())._replace(**parameters)
    if control.relocatable and control.schema is not None:
        raise QueryError('parameter "schema" cannot be specified when "relocatable" is true', "42601")
    return control


def _unescaped(match: re.Match[str]) -> str:
    octal, letter = match[1], match[2] or "'"
    return chr(int(octal, 8)) if octal else _LETTERS.get(letter, letter)


def _value(name: str, text: str) -> object:
    if name in ("superuser", "trusted", "relocatable"):
        try:
            return parse_bool(text)
        except DatabaseError:
            raise QueryError(f'parameter "{name}" requires a Boolean value', "22023") from None
    if name in ("requires", "no_relocate"):
        if not _NAMES.fullmatch(text):
            raise QueryError(f'parameter "{name}" must be a list of extension names', "22023")
        return tuple(quoted.replace('""', '"') or plain.lower() for quoted, plain in re.findall(_NAME, text))
    if name == "encoding":
        if (encoding := encoding_named(text)) is None:
            raise QueryError(f'"{text}" is not a valid encoding name', "42704")
        return encoding
    return _subfolder(text) if name == "directory" else text


def _subfolder(text: str) -> str:
    """Validate `directory`. PostgreSQL resolves it from the parent folder, so `extension` means this folder."""
    path = PurePosixPath(text)
    if path.is_absolute() or ".." in path.parts:
        raise QueryError('parameter "directory" must name a folder inside sql.extension_directory', "22023")
    return str(path.relative_to("extension") if path.is_relative_to("extension") else path)
