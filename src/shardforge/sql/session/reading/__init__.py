"""This package holds the reads that a session makes of something other than all the newest rows.

as_of         reads at a past timestamp, which `shardforge.as_of_system_time` names
stale_reads   reads at a closed timestamp, which need no leader
definitions   whether a query without tables answers from the catalog, which may be old
rights        the privileges and policies that a read of another time needs
gaps          reads that pass over damaged files, and tell the client which rows are missing
"""
