"""This package gives a node its identity, lets it join a cluster, and keeps its address known there.

At start, `identity` reads the node's identity from the data directory. If there is none, `arrival` looks for a cluster
(`discovery`), or founds one. A new node asks any member to admit it (`join`), and that member passes the request to the
controller (`admission`), which writes the member's row in the meta shard (`rows`). `own_address` is where others reach
the node. `address` announces a node that has moved, and finds out when it has left. `rotation` replaces the
cluster key, so that a node which has left cannot return.

A data directory may be a copy. So a node that starts at a new address has to take over its id (`takeover`), with the
consent of the other members (`witness`). `record` keeps the outcome on disk.

Invariant: a node has the identity of its data directory, whatever the configuration or the seeds say.
"""
