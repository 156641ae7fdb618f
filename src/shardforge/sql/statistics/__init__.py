"""Computes table statistics (`catalog.statistics`), both for ANALYZE and in the background.

    sampling     samples the rows of a table, without reading all of a large one
    distinct     estimates the number of distinct values from a sample
    columns      summarizes the values of one column
    analysis     computes a table's statistics from a sample
    landmarks    finds keys that show where rows are dense
    changes      counts the committed changes of each table
    reports      sends these counts to the controller
    differences  decides when to resample a table, and whether the result is worth storing
    renewal      runs all of this as a background task of the controller

`ddl.maintenance` executes ANALYZE, and `virtual.column_statistics` shows the result as `pg_stats`.

Invariant: the same rows always produce the same statistics, so that plans are the same in each run of a test.
"""
