"""The tables of pg_catalog and information_schema, whose rows are computed when they are read.

A function decorated with `@rows_of` builds a table's rows from the catalog snapshot and the node's state. Rows that
depend only on the catalog use `@cached_rows_of`. They are cached, and survive DDL that does not affect them.

To add a table, list its columns in `data/relations.tsv`, write such a function in a module here, and add the module to
`_MODULES`.
"""

from __future__ import annotations

from importlib import import_module

from shardforge.sql.catalog.relations import VirtualTables
from shardforge.sql.pgdata.releases import VERSIONS
from shardforge.sql.virtual.base import all_tables

INTERRUPTIBLE = True  # the preemption timer may interrupt this code: it uses only its statement and a catalog snapshot

_MODULES = (
    "activity",
    "built_in",
    "column_statistics",
    "comments",
    "constraints",
    "databases",
    "dependencies",
    "extensions",
    "functions",
    "grants",
    "indexes",
    "information_columns",
    "information_constraints",
    "information_domains",
    "information_elements",
    "information_routines",
    "information_standard",
    "information_tables",
    "information_usage",
    "large_objects",
    "listings",
    "operator_classes",
    "partitions",
    "policies",
    "progress",
    "relations",
    "replication",
    "roles",
    "statistics",
    "triggers",
    "extended_statistics",
    "textsearch",
    "types",
)


def virtual_tables() -> VirtualTables:
    """The catalog tables of every version that a database can report."""
    for module in _MODULES:
        import_module(f"{__name__}.{module}")
    return {version: all_tables(version) for version in VERSIONS}
