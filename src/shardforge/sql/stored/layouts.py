"""Converts between a table's layout and the options shard_key and sharding, which declare it. PURE.

`Table.sharding` is the layout, and refers to columns by id. An option in `Table.options` only records that the table
was given a layout explicitly. Its stored value is never read again, because a column may have been renamed since.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from shardforge.encoding.keys import can_be_key
from shardforge.encoding.letters import BLANKS
from shardforge.encoding.storedtypes import element_of, is_composite, kind_of, range_of, subtype_of
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.snapshot import CatalogSnapshot

LAYOUT_OPTIONS: Final = frozenset({"shard_key", "sharding"})
REPLICATED: Final = "replicated"
"""The value of sharding that declares the range layout together with `Table.replicated`."""
LABEL_PROVIDER: Final = "shardforge"
"""The provider of the security label that holds a schema's default shard key."""
_NAME: Final = re.compile(rf'[{BLANKS}]*"((?:[^"]|"")*)"[{BLANKS}]*,|([^,]*),')


def shard_key_names(text: str) -> list[str]:
    """Split the value of shard_key into column names. Case matters, with or without double quotes."""
    return [quoted.replace('""', '"') or bare.strip(BLANKS) for quoted, bare in _NAME.findall(f"{text},")]


def shard_key_text(names: Iterable[str]) -> str:
    """The inverse of `shard_key_names`. It quotes only where it must, because release 0.6.0 reads no quotes."""
    return ",".join(name if _is_bare(name) else '"' + name.replace('"', '""') + '"' for name in names)


def _is_bare(name: str) -> bool:
    return "," not in name and not name.startswith('"') and name == name.strip(BLANKS)


def is_shard_key_type(oid: int) -> bool:
    """Whether a type can be part of a shard key. For the others, a scan could not find the end of a value in a key."""
    has_parts = element_of(oid) or subtype_of(oid) or range_of(oid) or is_composite(oid)
    return not has_parts and can_be_key(oid) and kind_of(oid) not in ("numeric", "jsonb")


def has_explicit_layout(table: Table) -> bool:
    """Whether CREATE TABLE or ALTER TABLE gave this very table a layout."""
    return any(option.partition("=")[0] in LAYOUT_OPTIONS for option in table.options)


def own_layout(table: Table) -> dict[str, str]:
    """The option that declares the table's layout, or nothing if its parent or the configuration decides.

    A table that is not a partition declares its shard key wherever that came from, so that a dump reproduces it.
    """
    sharding = table.sharding
    if not has_explicit_layout(table) and not (sharding.shard_key and table.bound is None):
        return {}
    if not sharding.shard_key:
        return {"sharding": REPLICATED if table.replicated else sharding.kind}
    names = {column.id: column.name for column in table.columns}
    return {"shard_key": shard_key_text(names[attnum] for attnum in sharding.shard_key)}


def inherited_layout(catalog: CatalogSnapshot, table: Table) -> dict[str, str]:
    """The option of a partition's nearest ancestor that declares a layout, if there is one."""
    parent = None if table.bound is None else catalog.table_by_id(table.bound.parent)
    return {} if parent is None else layout_in_force(catalog, parent)


def layout_in_force(catalog: CatalogSnapshot, table: Table) -> dict[str, str]:
    """The table's own option, or else the one that it inherits."""
    return own_layout(table) or inherited_layout(catalog, table)


def shown_options(table: Table) -> tuple[str, ...]:
    """The table's pg_class.reloptions, which pg_dump writes into CREATE TABLE."""
    layout = own_layout(table)
    stored = (option.partition("=") for option in table.options)
    options = {name: value for name, _, value in stored if name in layout or name not in LAYOUT_OPTIONS}
    return tuple(f"{name}={value}" for name, value in (options | layout).items())
