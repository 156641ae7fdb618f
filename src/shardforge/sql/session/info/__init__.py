"""This package answers the questions of catalog tables and information functions.

SQL functions reach `CatalogFunctions` (`catalog_functions.py`) as `EvalContext.catalog`. The tables of `sql.virtual`
make their rows from an `Introspection` (`introspection.py`).

Invariant: each of these objects answers from one snapshot of the catalog, whatever DDL commits meanwhile.
"""
