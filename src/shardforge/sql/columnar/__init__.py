"""This package answers large queries from a columnar copy of their tables, which it keeps in DuckDB.

    queries     the entry point, to which the executor hands a query
    copy        the tables of the copy: filled in the background, then kept up by the change feed
    filling     reads a table's rows into the copy, or compares them with what it has
    shapes      decides whether a table of the copy can follow a change of its columns in place
    keeper      copies large tables before anybody asks, and lets others rest or go; `known_tables` finds them
    sharing     lets the other processes of a machine use the copy of its first one
    database    DuckDB's file, connections and threads
    translate   a bound query as DuckDB's SQL, or the reason why rows have to answer it
    scalars     expressions as DuckDB's SQL; `functions` lists the functions that mean the same in both
    answers     DuckDB's results as PostgreSQL's values

A query begins with rows, and `execute.large` decides when it begins again with columns.

Invariants: both ways see one committed state, and give the same answer to the last digit. Nothing depends on the copy:
if it is lost, it is rebuilt, and what a file holds is compared with the rows before it is read.
"""

CALLS_MAY_YIELD = True  # the alarm may stop what it calls: parsing and planning yield anyway
