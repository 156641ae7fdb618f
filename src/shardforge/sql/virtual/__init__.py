"""The tables of pg_catalog and information_schema, computed when they are read.

A function marked `@rows_of` builds a table's rows from the catalog snapshot and the node's state.
Rows that follow from the catalog alone are marked `@kept_rows_of`, and outlive DDL that does not touch them.
To add a table, list its columns in `data/relations.tsv`, write that function in a module here, and name the module in
`_MODULES`.
"""

from __future__ import annotations

from importlib import import_module

from shardforge.sql.catalog.relations import VirtualTables
from shardforge.sql.pgdata.releases import VERSIONS
from shardforge.sql.virtual.base import all_tables

INTERRUPTIBLE = True  # the alarm may stop it: it works on its statement and on a snapshot of the catalog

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
