"""Reads that return something other than the complete, latest data.

as_of         historical reads at the timestamp set by `shardforge.as_of_system_time`
stale_reads   reads at a closed timestamp, which need no leader
definitions   detects whether a query without tables depends on the catalog, which may be stale
rights        the privileges and policies required to read at another timestamp
gaps          reads that skip corrupt files, and warn the client about the missing rows
"""
