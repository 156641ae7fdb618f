"""Recovers as much as possible of a shard without a healthy majority, from files that no replica has open.

    salvage          opens a shard's only replica despite corruption
    catalog_copy     keeps a backup copy of a single-node cluster's catalog
    catalog_salvage  rebuilds the catalog from that copy
    survivor         makes one surviving replica the only voter of its group

As long as other nodes have the data, a running replica repairs itself instead (`shard/replica/repair.py`).
docs/guides/disks.md describes what users see in each case.
"""
