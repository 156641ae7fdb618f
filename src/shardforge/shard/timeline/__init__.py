"""Interprets timestamps: maps them to wall-clock times, and determines which of them can still be read.

    timeline    converts between timestamps and times or ages
    records     stores the timeline in the meta shard
    horizon     the oldest versions that the cluster still needs

`shard/oracle/` allocates the timestamps.
"""
