"""How a shard is cut in two: what a Split makes of it, decided alike by every replica and every replay.

A Split is alone in its entry. When that is applied, and before the next one is, the engine as it stands becomes the
child's: a checkpoint, from which what is not the child's is removed; then, in one batch with the applied index, the
parent's span shrinks, its epoch grows, and what is the child's goes. The child's own log begins at `FIRST`.

    engine at i-1  --checkpoint-->  child: durable in its place  -->  parent: keys removed, span, epoch, applied i

A crash before the child is in its place leaves nothing of it, and the replay makes it again out of the same state; one
after that finds it there, and a replay leaves it alone. So nothing is ever removed that is not durable in the child.

The child's first term is `FIRST`, and every first member's vote in it belongs to the proposer: it leads from the
beginning, without an election, unless it has ceased to lead the parent before; nobody else can win that term.
PURE.
"""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from shardforge.ids import META_SHARD, NodeId
from shardforge.raft.messages import ConfState
from shardforge.shard.log.consensus import FIRST, encode_membership
from shardforge.shard.log.log import ShardLog
from shardforge.shard.state.command import Applied, Split, encode_applied
from shardforge.shard.state.description import put_description
from shardforge.shard.state.descriptor import ShardDescriptor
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
        """The split's writes in the parent's batch."""
        return [put_description(self.parent)]

    @property
    def cleared(self) -> list[tuple[bytes, bytes]]:
        """The engine's spans that are not the parent's any more."""
        return mvcc.everything_of(self.child.span.start, self.child.span.end)


def division(shard: ShardDescriptor, members: ConfState, command: Split, term: int, attempt: int) -> Division | None:
    """Return the result of a split in an entry of `term`, or None if it is refused.

    `attempt` is the shard's last attempt to merge. A split that was proposed before that one is refused.
    """
    span = shard.span
    if command.term != term or command.epoch != shard.epoch + 1 or shard.id == META_SHARD:
        return None
    if command.merge_attempt != attempt:
        return None
    if not span.start < command.at < span.end or members.voters_outgoing:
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
    """Make a copy of the parent's engine, and an empty log, the child's. Durable once both are flushed."""
    span = division.child.span
    for kind in mvcc.KINDS:
        engine.delete_span(kind, kind + span.start)
        engine.delete_span(kind + span.end, bytes((kind[0] + 1,)))
    engine.delete_span(*mvcc.FRAGMENTS)
    engine.write(
        [
            put_description(division.child),
            mvcc.put_membership(encode_membership(division.members)),
            mvcc.put_applied(encode_applied(Applied(FIRST, FIRST, division.merge_attempt))),
        ]
    )
    log.reset(FIRST, FIRST)
    log.set_hard_state(FIRST, division.leader, FIRST)
