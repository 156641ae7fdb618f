"""This package assembles a running node from the other packages, decides when it leads, and manages the cluster.

`Node` is the entry point: it is started from a configuration, and stopped again. Start reading at `node.py`. The
*leading node* leads the meta shard and holds all transactions. A *leader term* is one period in which it does so.

    joining and belonging    membership/  keyring
    every node's duties      agent  reports  calls  shard_leaders  admin  public  metrics  space
    reads on other nodes     follower_reads  replica_reads
    the leading node         leadership (when a term begins)  term, serving_term (what it starts)  remote_shards
    the cluster controller   controller/
    after a loss             recovery  unreadable  commit_outcomes

The decisions about the cluster are plain functions in `cluster/`; this package collects their input and acts on them.

Invariants: no lock, cache or plan of a leader term outlives it. A stop needs no clean-up to be safe, because every
start is a recovery.
"""

from shardforge.node.node import Founding, Node

__all__ = ["Founding", "Node"]
