"""Implements SQL's catalog information functions, which reach `CatalogFunctions` through `EvalContext.catalog`.

    catalog_functions     names and oids, visibility, definitions and sequences; it calls most of the others
    comments              comments on objects
    named_types           types that are passed to functions by name
    partition_trees       pg_partition_tree and related functions
    privilege_functions   has_table_privilege and related functions
    published_tables      the tables of publications
    search_objects        text search objects and collations
    sizes                 the sizes of tables, indexes and databases

Invariant: each of these objects reads a single catalog snapshot, regardless of DDL that commits concurrently.
"""

CALLS_MAY_YIELD = True  # callees may be preempted: this module serves only one client
