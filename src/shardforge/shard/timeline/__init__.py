"""This package says what timestamps mean: which time each belongs to, and which of them can still be read.

    timeline    turns a timestamp into a time or an age, and back
    records     the timeline as the meta shard stores it
    horizon     the oldest versions that the cluster still needs

`shard/oracle/` allocates the timestamps.
"""
