"""Two neighbouring shards as bare state machines, without a log or a leader."""

from __future__ import annotations

from collections.abc import Callable

from shardforge.ids import ShardId
from shardforge.shard.state.application import Application
from shardforge.shard.state.command import Applied, Command, Outcome
from shardforge.shard.state.description import described, is_sealed
from shardforge.shard.state.descriptor import ShardDescriptor, Span
from shardforge.storage.memory import MemoryEngine

LOW, MID, HIGH = b"h\x00\x01low", b"h\x00\x20", b"h\x00\x30high"
LEFT = ShardDescriptor(ShardId(1), Span(b"", MID), 3)
RIGHT = ShardDescriptor(ShardId(2), Span(MID, b"s"), 5)
MERGE_ATTEMPT = 7


class Machine:
    """One replica's state machine."""

    def __init__(self, shard: ShardDescriptor) -> None:
        self.engine = MemoryEngine()
        self.shard = shard
        self.state = Applied(0, 0, MERGE_ATTEMPT)
        self.sealed = False
        self.listener: Callable[[Application], None] = lambda _: None

    def apply(self, *commands: Command) -> list[Outcome]:
        """One entry."""
        application = Application(self.engine, 1, shard=self.shard, before=self.state, sealed=self.sealed)
        outcomes = [application.apply(command) for command in commands]
        for start, end in application.cleared:
            self.engine.delete_span(start, end)
        self.engine.write(application.finish(self.state.index + 1))
        self.state = application.state(self.state.index + 1)
        assert application.shard is not None
        self.shard, self.sealed = application.shard, application.sealed
        assert (self.shard, self.sealed) == (
            described(self.engine, self.shard),
            is_sealed(self.engine),
        )
        self.listener(application)
        return outcomes
