"""Reads committed changes in commit order, for change feeds, replication slots, table rewrites and the columnar copy.

`feed.py` is the entry point. `protected_timestamps.py` retains the old versions that a reader still needs.
`bookmarks.py` lets a reader resume after a restart.
"""
