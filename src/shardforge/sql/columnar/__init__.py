"""Answers large queries from a columnar copy of their tables, which is stored in DuckDB.

    queries     the entry point, which the executor calls with a query
    copy        the copied tables, which are filled in the background and then updated from the change feed
    filling     reads a table's rows into the copy, or reconciles the copy with them
    shapes      decides whether a copied table can apply a change of its columns in place
    keeper      copies large tables in advance, and pauses or drops other copies; `known_tables` finds them
    sharing     lets the other processes on a machine use the first process's copy
    database    manages DuckDB's file, connections and threads
    translate   translates a bound query to DuckDB's SQL, or reports why the row executor must run it
    scalars     translates expressions; `functions` lists the functions that mean the same in both systems
    answers     converts DuckDB's results to PostgreSQL's values

A query starts in the row executor, and `execute.large` decides when to restart it on the columnar copy.

Invariants: both paths read a single committed state, and return the same result to the last digit. Nothing depends on
the copy. If it is lost, it is rebuilt, and a copy loaded from a file is reconciled with the rows before it is used.
"""

CALLS_MAY_YIELD = True  # the alarm may interrupt its callees, because parsing and planning yield anyway
