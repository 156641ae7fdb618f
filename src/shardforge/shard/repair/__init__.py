"""This package finds damaged replicas and repairs them.

`scrub` reads all files slowly, to find damage while other nodes still have the data. `online` rebuilds the damaged
files of a running replica, and `reopen` opens a replica again that a disk error has stopped.

The other modules are for shards without a healthy majority. `salvage` opens the only copy with what is left of it.
`catalog_copy` keeps a second copy of a lone node's catalog, from which `catalog_salvage` rebuilds it. `survivor` lets
one replica go on alone. docs/disks.md describes what users see of each case.
"""
