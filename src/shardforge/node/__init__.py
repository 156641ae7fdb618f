"""Assembles a running node from the other packages, and manages the cluster.

`Node` is the entry point: it is started from a configuration, and later stopped. Start reading at `node.py`. The
*controller* is the process that leads the meta shard. The *roster* is its list of live processes, and an *incarnation*
is one period of a node's membership on the roster.

    assembly                 node  parts  environment (what the simulator replaces)  memory_disk
    joining and membership   membership/  keyring
    duties of every node     agent  reports  shard_leaders  admin  public  metrics  space
    serving clients          lifecycle (starts and ends incarnations)  incarnation (their components)  stale_reads
    shutdown                 leadership  retirement (of a stand-in)
    the cluster controller   controller/
    requests about tenants   tenants/
    after data loss          recovery  unreadable

Decisions about the cluster are plain functions in `cluster/`. This package collects their inputs and acts on the
results.

Invariants: no lock, cache or plan outlives its incarnation. Stopping is safe without any cleanup, because every start
performs crash recovery.
"""

from shardforge.node.environment import Environment
from shardforge.node.membership.identity import Founding
from shardforge.node.node import Node

__all__ = ["Environment", "Founding", "Node"]
