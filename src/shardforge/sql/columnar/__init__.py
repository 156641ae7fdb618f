"""This package answers large queries from a columnar copy of their tables, which it keeps in DuckDB.

    queries     the entry point, to which the executor hands a query
    copy        the tables of the copy: built from rows when a large query first asks, then kept by the change feed
    translate   a bound query as DuckDB's SQL, or the reason why rows have to answer it
    scalars     expressions as DuckDB's SQL; `functions` lists the functions that mean the same in both
    answers     DuckDB's results as PostgreSQL's values

A query begins with rows. When it has read more than `columns.rows_min` of them, it begins again with columns, if it can
be translated.

Invariants: both ways see one committed state, and give the same answer to the last digit. Nothing depends on the copy:
if it is lost, it is rebuilt.
"""
