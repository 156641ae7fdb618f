"""This package reads commits in their order, for change feeds, slots, rewrites and the columnar copy.

`feed.py` is the entry point. `protected_timestamps.py` keeps the old versions that a reader still needs.
`bookmarks.py` lets a reader go on after a restart.
"""
