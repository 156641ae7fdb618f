"""Computes the result of a shard split. The result is the same on every replica and in every replay.

The *parent* shard keeps the keys below the split key, and a new shard, the *child*, gets the others.

A `Split` is the only command in its log entry (index i below), and is applied in two steps. First, the child is created
from a checkpoint of the parent's engine, minus the keys that stay with the parent. Its log starts at `FIRST`. Second,
one batch shrinks the parent's span, increments its epoch, removes the child's keys, and marks the entry as applied.

    engine at i-1  --checkpoint-->  child: durable in its folder  -->  parent: keys removed, span, epoch, applied i

A crash during the first step leaves no child, and the replay creates it again from the same state. After a later crash,
the replay finds the child and leaves it unchanged. So the parent removes only keys that are durable in the child.

The child's first term is `FIRST`. All its members start out having voted for the split's proposer in that term, so no
other node can win it. If the proposer still leads the parent, it leads the child without an election.

PURE.
"""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from shardforge.ids import META_SHARD, NodeId
from shardforge.raft.messages import ConfState
from shardforge.shard.log.consensus import FIRST, encode_membership
from shardforge.shard.log.log import ShardLog
from shardforge.shard.state import terms
from shardforge.shard.state.command import Applied, Split, applied_of, encode_applied, intents_of
from shardforge.shard.state.description import put_description
from shardforge.shard.state.descriptor import ShardDescriptor
from shardforge.shard.state.parcels import parcels_in, put_parcel
from shardforge.storage import mvcc
from shardforge.storage.engine import Engine, Write


class Division(NamedTuple):
    """The result of a Split."""

    parent: ShardDescriptor
    child: ShardDescriptor
    members: ConfState
    leader: NodeId
    merge_attempt: int

    @property
    def batch(self) -> list[Write]:
        """The writes that the split adds to the parent's batch."""
        return [put_description(self.parent)]

    @property
    def cleared(self) -> list[tuple[bytes, bytes]]:
        """The engine spans that no longer belong to the parent."""
        return mvcc.all_spans_of(self.child.span.start, self.child.span.end)


def division(shard: ShardDescriptor, members: ConfState, command: Split, term: int, attempt: int) -> Division | None:
    """Return the result of a split proposed in an entry of `term`, or None if the split is rejected.

    `attempt` is the shard's latest merge attempt. A split that was proposed before that attempt is rejected.
    """
    span = shard.span
    if command.term != term or command.epoch != shard.epoch + 1 or command.merge_attempt != attempt:
        return None  # the shard has changed since the split was proposed
    if shard.id == META_SHARD or not span.start < command.at < span.end or members.voters_outgoing:
        return None
    low, high = span.divide(command.at)
    replicas = tuple(NodeId(node) for node in sorted(members.voters))
    return Division(
        msgspec.structs.replace(shard, span=low, epoch=command.epoch),
        ShardDescriptor(command.child, high, command.epoch, replicas),
        members,
        command.leader,
        attempt,
    )


def begin(division: Division, engine: Engine, log: ShardLog) -> None:
    """Initialize the child from a copy of the parent's engine and an empty log. Durable once both are flushed."""
    span = division.child.span
    for kind in mvcc.KINDS:
        engine.delete_span(kind, kind + span.start)
        engine.delete_span(kind + span.end, bytes((kind[0] + 1,)))
    engine.delete_span(*mvcc.FRAGMENTS)
    applied = Applied(FIRST, FIRST, division.merge_attempt)
    parcels = parcels_in(engine)
    engine.write(
        [
            *[put_parcel(parcel.txn, None) for parcel in parcels],
            *[mvcc.put_intent(*intent) for parcel in parcels for intent in intents_of(parcel) if intent[0] in span],
            put_description(division.child),
            mvcc.put_membership(encode_membership(division.members)),
            mvcc.put_applied(encode_applied(applied)),
            terms.inherit(engine, applied_of(engine), division.child.id, applied),
        ]
    )
    log.reset(FIRST, FIRST)
    log.set_hard_state(FIRST, division.leader, FIRST)
