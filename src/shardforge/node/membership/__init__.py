"""Gives a node its identity, joins it to a cluster, and keeps its address known there.

At startup, `identity` reads the node's identity from the data directory. If there is none, `arrival` looks for a
cluster (`discovery`) or founds one. A new node asks any member to admit it (`join`). That member forwards the request
to the controller (`admission`), which writes the new member's row in the meta shard (`rows`). `own_address` determines
the address at which other nodes reach this one. `address` announces a changed address, and detects that the node has
been removed. `rotation` replaces the cluster key, so that a node that has left cannot return.

A data directory may be a copy, so a node that starts at a new address must take over its id (`takeover`) with the
consent of the other members (`witness`). `record` persists the outcome.

Invariant: a node's identity comes from its data directory, regardless of the configuration and the seeds.
"""
