"""Defines the system's identifier types.

A *node* is one running server. A *shard* is a half-open span of the key space, replicated by one Raft group. A
*replica* is a shard's copy on a node. The code uses no synonyms for these, such as range, region or tablet.

An *incarnation* is a number that a process gets each time it joins the cluster's list of live processes.
"""

from typing import Final, NewType

NodeId = NewType("NodeId", int)
"""A node of the cluster. Ids start at 1 and are never reused."""

ShardId = NewType("ShardId", int)
"""A shard; 0 is the meta shard."""

TableId = NewType("TableId", int)
"""A relation (table, index, sequence, view) of the catalog; equals its PostgreSQL oid."""

TxnId = NewType("TxnId", int)
"""A transaction, unique in the cluster: its process's incarnation in the high bits, and a counter in the low bits."""

Timestamp = NewType("Timestamp", int)
"""A point in commit order, allocated by the timestamp oracle. Starts at 1, so 0 precedes every commit."""

type Bounds = tuple[bytes, bytes]
"""The start key (inclusive) and end key (exclusive) of a span."""

META_SHARD = ShardId(0)
INFINITY = Timestamp(2**63 - 1)
"""A read timestamp that sees the newest committed version."""

STAND_IN: Final = 0
"""The number on its machine of a process that runs in the place of a reserved first process. Others count from 1."""

SESSIONS_PER_NODE = 1 << 16
SESSION_NODES = 1 << 14
"""A session's process id has 31 bits: a counter, its node, and a flag for stale reads."""


def node_of_session(process_id: int) -> NodeId:
    """Return the node that hosts a session."""
    return NodeId(process_id // SESSIONS_PER_NODE % SESSION_NODES + 1)


COUNTER_BITS: Final = 42
INCARNATIONS_MAX: Final = (1 << 20) - 1
"""Incarnations wrap to 1 after this, so that a transaction id stays an unboxed integer in compiled code."""


def incarnation_of(txn: int) -> int:
    """The incarnation of the process that runs a transaction."""
    return txn >> COUNTER_BITS


def is_later(txn: int, other: int) -> bool:
    """Whether `txn` began after `other` in the same process, allowing for counter wraparound."""
    return 0 < (txn - other) % (1 << COUNTER_BITS) < 1 << (COUNTER_BITS - 1)
