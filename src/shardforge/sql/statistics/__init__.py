"""This package makes the statistics of tables (`catalog.statistics`), for ANALYZE and in the background.

    sampling     chooses rows of a table, without reading a large one whole
    distinct     estimates the number of different values from a sample
    columns      summarizes the values of one column
    analysis     makes a table's statistics from a sample
    landmarks    finds keys that show where rows are crowded
    changes      counts the committed changes of each table
    reports      brings these counts to the controller
    differences  decides when a table is sampled again, and whether the result is worth storing
    renewal      does all that in the background of the controller

`ddl.maintenance` carries out ANALYZE, and `virtual.column_statistics` shows the result as `pg_stats`.

Invariant: the same rows give the same statistics, so that plans are the same in each run of a test.
"""
