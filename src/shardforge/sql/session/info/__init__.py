"""This package answers the information functions of SQL, which reach `CatalogFunctions` as `EvalContext.catalog`.

    catalog_functions     names and oids, visibility, definitions and sequences; it calls most of the others
    comments              the comments of objects
    named_types           the types that functions are given by name
    object_descriptions   pg_describe_object
    partition_trees       pg_partition_tree and its like
    privilege_functions   has_table_privilege and its like
    published_tables      the tables of publications
    search_objects        the objects of text search, and collations
    sizes                 the sizes of tables, indexes and databases

Invariant: each of these objects answers from one snapshot of the catalog, whatever DDL commits meanwhile.
"""

CALLS_MAY_YIELD = True  # the alarm may stop what it calls: it works for one client
