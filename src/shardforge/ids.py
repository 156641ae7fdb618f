"""The identifiers of the system; with `keys`, the glossary in code.

A *node* is one running server. A *shard* is a half-open span of the key space with one Raft group;
a *replica* is a shard's copy on a node. No other words (range, region, tablet) name these.
"""

from typing import Final, NewType

NodeId = NewType("NodeId", int)
"""A node of the cluster; 1 or more, never reused."""

ShardId = NewType("ShardId", int)
"""A shard; 0 is the meta shard."""

TableId = NewType("TableId", int)
"""A relation (table, index, sequence, view) of the catalog; equals its PostgreSQL oid."""

TxnId = NewType("TxnId", int)
"""A transaction, unique in the cluster: its process's incarnation in the high bits, a counter below."""

Timestamp = NewType("Timestamp", int)
"""A point in commit order, allocated from the oracle; 1 or more. 0 is before everything."""

type Bounds = tuple[bytes, bytes]
"""The first key of a span, and the key at which it ends."""

META_SHARD = ShardId(0)
INFINITY = Timestamp(2**63 - 1)
"""The read timestamp of a read without a timestamp: it sees the newest committed version."""

SESSIONS_PER_NODE = 1 << 16
SESSION_NODES = 1 << 14
"""A session's process id has 31 bits: a counter, its node, and whether its reads are stale."""


def node_of_session(process_id: int) -> NodeId:
    """The node that a session lives on."""
    return NodeId(process_id // SESSIONS_PER_NODE % SESSION_NODES + 1)


COUNTER_BITS: Final = 42
INCARNATIONS_MAX: Final = (1 << 20) - 1
"""Incarnations begin at 1 again after this one, so that a transaction's id stays a small integer in compiled code."""


def incarnation_of(txn: int) -> int:
    """The incarnation of the process that runs a transaction."""
    return txn >> COUNTER_BITS


def is_later(txn: int, other: int) -> bool:
    """Whether a transaction began after another one of its process. The counter may have wrapped between them."""
    return 0 < (txn - other) % (1 << COUNTER_BITS) < 1 << (COUNTER_BITS - 1)
