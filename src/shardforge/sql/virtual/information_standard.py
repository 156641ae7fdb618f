"""information_schema: character sets, collations, and the tables on SQL standard conformance.

Source: PostgreSQL 15, chapter 37 of the manual.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Final

from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.virtual.base import INFORMATION, Record, cached_rows_of, rows_of
from shardforge.sql.virtual.built_in import rows_in_file
from shardforge.sql.virtual.information_objects import name_of
from shardforge.sql.virtual.types import listed_collations

_ENCODING: Final = "UTF8"


@cached_rows_of("collations", INFORMATION)
@cached_rows_of("collation_character_set_applicability", INFORMATION)
def collations(ctx: VirtualContext) -> Iterator[Record]:
    """Collations. All databases use the same encoding, so every collation applies."""
    for found in listed_collations(ctx):
        yield {**name_of(ctx, "collation", found), "pad_attribute": "NO PAD", "character_set_name": _ENCODING}


@rows_of("character_sets", INFORMATION)
def character_sets(ctx: VirtualContext) -> Iterator[Record]:
    """The encoding, and the collation with the longest name among those that have the database's locales."""
    database = ctx.snapshot.database
    matching = [one for one in listed_collations(ctx) if (one.locale, one.ctype) == (database.collate, database.ctype)]
    default = min(matching, key=lambda one: (-len(one.name), one.name), default=None)
    yield {
        "character_set_name": _ENCODING,
        "character_repertoire": "UCS",
        "form_of_use": _ENCODING,
        "default_collate_catalog": database.name,
        **({} if default is None else name_of(ctx, "default_collate", default)),
    }


@rows_of("sql_implementation_info", INFORMATION)
def sql_implementation_info(ctx: VirtualContext) -> Iterator[Record]:
    """Implementation-defined properties, including the version that the database reports."""
    yield from rows_in_file(INFORMATION, "sql_implementation_info", ctx)
    major, minor = divmod(int(ctx.settings.get("server_version_num") or 0), 10_000)
    yield {
        "implementation_info_id": "18",
        "implementation_info_name": "DBMS VERSION",
        "character_value": f"{major:02}.{minor:02}.0000",
    }


for _name in ("sql_features", "sql_parts", "sql_sizing"):
    rows_of(_name, INFORMATION)(partial(rows_in_file, INFORMATION, _name))
