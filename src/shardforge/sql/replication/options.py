"""Validates the pgoutput options, for both START_REPLICATION and the functions that read a slot."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from shardforge.errors import QueryError, abridged, unsupported
from shardforge.sql.catalog.replication.descriptors import Publication
from shardforge.sql.catalog.snapshot import CatalogSnapshot

TEXT_MAX: Final = 100_000
"""The maximum length, in characters, of a command or a list of publications."""
_KNOWN: Final = ("proto_version", "publication_names", "binary", "messages", "streaming", "two_phase", "origin")
_VERSION_MAX: Final = 4


class Options(NamedTuple):
    """The options that a consumer has asked for."""

    publications: list[str]
    binary: bool
    messages: bool


def is_on(options: Mapping[str, str], name: str) -> bool:
    """Whether a Boolean option is present with a value other than off."""
    return options.get(name, "off").lower() not in ("off", "false", "0")


def options_of(catalog: CatalogSnapshot, options: Mapping[str, str]) -> Options:
    """Validate and return the options that a consumer has passed. Raises: 22023, 0A000, 42704, 54000."""
    for name, value in options.items():
        if name not in _KNOWN:
            raise QueryError(f"unrecognized pgoutput option: {abridged(name)}", "22023")
        if len(value) > TEXT_MAX:
            raise QueryError(f"the value of pgoutput option {name} is too long", "54000")
    if options.get("origin", "any").lower() != "any":
        raise unsupported("an origin other than any", hint="Changes do not record their origin.")
    version = options.get("proto_version", "0")
    if version not in map(str, range(1, _VERSION_MAX + 1)):
        raise QueryError(
            f"client sent proto_version={version} but we only support protocols 1 to {_VERSION_MAX}", "0A000"
        )
    listed = re.findall(r'"((?:[^"]|"")*+)"|([^\s,]+)', options.get("publication_names", ""))
    names = [quoted.replace('""', '"') or plain.lower() for quoted, plain in listed]
    if not names:
        raise QueryError("publication_names parameter missing", "22023")
    for name in names:
        if catalog.objects.named(Publication, 0, name) is None:
            raise QueryError(f'publication "{name}" does not exist', "42704")
    return Options(names, is_on(options, "binary"), is_on(options, "messages"))
