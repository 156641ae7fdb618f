"""This package makes the statistics of tables (`catalog.statistics`), for ANALYZE and in the background.

    sampling   chooses rows of a table, without reading a large one whole
    distinct   estimates the number of different values from a sample
    columns    summarizes the values of one column
    analysis   makes a table's statistics from a sample

Invariant: the same rows give the same statistics, so that plans are the same in each run of a test.
"""
