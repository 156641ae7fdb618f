"""A columnar copy of tables for large queries, in DuckDB. Nothing depends on it: what is lost is built anew.

    copy        the tables of the copy: built from rows when a large query first asks, then kept by the change feed
    translate   a bound query as DuckDB's SQL, or the reason why rows have to answer it
    scalars     the same for expressions; functions lists those that mean the same in both; averages, values
    answers     DuckDB's results as PostgreSQL's values

A query begins with rows. When it has read more than `columns.rows_min` of them, it begins again with columns, if it can
be translated. Both ways see one committed state, and give the same answer to the last digit.
"""
