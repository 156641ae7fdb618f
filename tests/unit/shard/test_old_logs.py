"""The numbered commands that the logs of earlier releases hold are applied once each, and in order."""

from __future__ import annotations

from shardforge.ids import ShardId, Timestamp, TxnId
from shardforge.shard.state.application import Application
from shardforge.shard.state.command import Applied, BeginMerge, Commit, Outcome, Run, applied_of
from shardforge.shard.state.descriptor import ShardDescriptor, Span
from shardforge.storage import mvcc
from shardforge.storage.memory import MemoryEngine

MERGE_ATTEMPT = 9
CUT = ShardDescriptor(ShardId(1), Span(b"h", b"s"), 2)


def commit(number: int, merge_attempt: int = MERGE_ATTEMPT, key: bytes = b"h") -> Commit:
    return Commit(TxnId(number), Timestamp(number), merge_attempt, [(key + b"%d" % number, b"x")])


class Shard:
    """A state machine."""

    def __init__(self) -> None:
        self.engine = MemoryEngine()
        self.state = Applied(0, 0)
        self.apply(BeginMerge(MERGE_ATTEMPT))

    def apply(self, command: BeginMerge | Run) -> Outcome:
        application = Application(self.engine, 1, before=self.state, shard=CUT)
        outcome = application.apply(command)
        index = self.state.index + 1
        self.engine.write(application.finish(index))
        self.state = application.state(index)
        assert applied_of(self.engine) == self.state
        return outcome


def test_a_command_that_was_sent_again_is_applied_once() -> None:
    shard = Shard()
    assert shard.apply(Run(MERGE_ATTEMPT, 1, [commit(1)])) is Outcome.APPLIED
    assert shard.apply(Run(MERGE_ATTEMPT, 1, [commit(7), commit(2), commit(3, key=b"a")])) is Outcome.APPLIED
    assert [key for key, _, _ in mvcc.scan(shard.engine, b"", b"s", 99)] == [b"h1", b"h2"]
    assert (shard.state.number, shard.state.refused) == (3, (3,))


def test_an_older_serving_term_is_refused_and_a_younger_begins_to_count_anew() -> None:
    shard = Shard()
    assert shard.apply(Run(MERGE_ATTEMPT, 1, [commit(1)])) is Outcome.APPLIED
    assert shard.apply(Run(MERGE_ATTEMPT - 1, 2, [commit(2, MERGE_ATTEMPT - 1)])) is Outcome.REFUSED
    assert shard.apply(BeginMerge(MERGE_ATTEMPT - 1)) is Outcome.REFUSED
    assert shard.apply(BeginMerge(MERGE_ATTEMPT)) is Outcome.APPLIED
    assert shard.state.number == 1
    assert shard.apply(BeginMerge(MERGE_ATTEMPT + 1)) is Outcome.APPLIED
    assert (shard.state.merge_attempt, shard.state.number) == (MERGE_ATTEMPT + 1, 0)
    assert shard.apply(Run(MERGE_ATTEMPT, 2, [commit(2)])) is Outcome.REFUSED


def test_what_comes_before_its_predecessor_is_refused_as_a_whole() -> None:
    shard = Shard()
    assert shard.apply(Run(MERGE_ATTEMPT, 2, [commit(2)])) is Outcome.REFUSED
    assert shard.state.number == 0
