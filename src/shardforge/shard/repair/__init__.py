"""This package saves what it can of a shard that has no healthy majority. It works on files that no replica has open.

    salvage          opens the only copy of a shard with what is left of it
    catalog_copy     keeps a second copy of a lone node's catalog
    catalog_salvage  rebuilds the catalog from that copy
    survivor         lets one replica go on alone

While other nodes have the data, a running replica repairs itself (`shard/replica/repair.py`).
docs/guides/disks.md describes what users see of each case.
"""
