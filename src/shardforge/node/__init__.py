"""This package assembles a running node from the other packages, and manages the cluster.

`Node` is the entry point: it is started from a configuration, and stopped again. Start reading at `node.py`. The
*controller* is the process that leads the meta shard. An *incarnation* is one stay of a node on the roster.

    the assembly             node  parts  environment (what differs in the simulator)  memory_disk
    joining and belonging    membership/  keyring
    every node's duties      agent  reports  shard_leaders  admin  public  metrics  space
    serving clients          lifecycle (when incarnations begin and end)  incarnation (what one has)  stale_reads
    stopping                 leadership
    the cluster controller   controller/
    after a loss             recovery  unreadable

The decisions about the cluster are plain functions in `cluster/`; this package collects their input and acts on them.

Invariants: no lock, cache or plan of an incarnation outlives it. A stop needs no clean-up to be safe, because every
start is a recovery.
"""

from shardforge.node.environment import Environment
from shardforge.node.membership.identity import Founding
from shardforge.node.node import Node

__all__ = ["Environment", "Founding", "Node"]
