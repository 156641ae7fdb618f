"""Exports, restores and erases the rows of one tenant, in plain SQL. See docs/internals/tenant-data.md.

    schema       reads a database's tables and foreign keys from its catalog
    scope        decides which tables hold the tenant, and how each row is attributed to it
    rows         the SQL conditions that select the tenant's rows
    survey       connects, counts those rows, and reports the doubtful ones as losses
    exporting    writes them as a script for psql
    changing     the transaction of an erasure or a restore: its locks, and its checks of foreign keys
    erasing      deletes them, and has their values removed from files
    past         maps today's tables and columns to those of a recovery point
    restoring    replaces them with those of a recovery point

Invariant: an erasure or a restore writes only the rows that `rows` selects, and commits only if all constraints hold.
"""
