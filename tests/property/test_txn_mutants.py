"""The rules of transactions in one process, whose shards are led anew. tests/sim has the mutants that need several.

- the seeded explorer of `test_txn_explorer`, with shards that lose their leader while the transactions go on;
- every interleaving of a coordinator's and a resolver's commands on two shards (`commands_in_every_order`).
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable, Iterator
from unittest.mock import patch

import pytest

from shardforge.ids import INFINITY, ShardId, Timestamp, TxnId
from shardforge.shard.calls.verdicts import ABORTED
from shardforge.shard.locks.locks import LockTable
from shardforge.shard.replica.replica import Replica
from shardforge.shard.state.application import Application
from shardforge.shard.state.command import (
    AbortRecord,
    Command,
    CommitRecord,
    Outcome,
    Prepare,
    Resolve,
    record_of,
)
from shardforge.storage import mvcc
from shardforge.storage.memory import MemoryEngine
from shardforge.txn.commit import CommitProcess
from shardforge.txn.coordinator import Isolation, LockStrength, WaitPolicy
from tests.property import test_txn_explorer as explorer
from tests.property.test_txn_explorer import Exploration, Gates, Story

SEEDS = 400
STEPS = 300

pytestmark = pytest.mark.interpreted


class HurryingGates(Gates):
    """Disks do not wait for the schedule while there is hurry: a shard is led again before anybody else goes on."""

    def __init__(self) -> None:
        super().__init__()
        self._disks: list[asyncio.Future[None]] = []
        self.hurry = False

    async def run(self, call):
        if not self.hurry:
            gate = asyncio.get_running_loop().create_future()
            self._disks.append(gate)
            self.waiting.append(gate)
            await gate
        return call()

    def begin_to_hurry(self) -> None:
        self.hurry = True
        for gate in self._disks:
            if not gate.done():
                gate.set_result(None)
        self._disks.clear()


class Deposing(Exploration):
    """Shards are led anew now and then, in a newer term; the pending commits there are lost."""

    at_rest, with_commands_queued, hurried = 0.05, 0.1, 0.8
    """How likely it is at a step, and that nobody gets to do anything before there is the new leader."""

    def __init__(self, seed: int, level: Isolation, **options: bool) -> None:
        super().__init__(seed, level, **options)
        self.gates: HurryingGates = HurryingGates()

    async def one_step(self, *, time_share: float = 0.05) -> None:
        if self.clients:
            for replica in self.store.host.replicas[1:]:
                # What is queued when leadership is lost is ordered by the next leader.
                queued = replica._proposals.queued
                if self.random.random() < (self.with_commands_queued if queued else self.at_rest):
                    self.depose(replica)
                    if self.random.random() < self.hurried:
                        await self.elect()
        await super().one_step(time_share=time_share)

    async def elect(self) -> None:
        """Have every shard served again before any transaction goes on."""
        self.gates.begin_to_hurry()
        for _ in range(60):
            await asyncio.sleep(0)
        self.gates.hurry = False

    def depose(self, replica: Replica) -> None:
        if not replica.led_term:
            return
        replica._end_serving()
        replica._node.raft.become_follower(replica.group.term + 1, 0)
        replica._node.campaign()
        replica._wake_pump()


class Queueing(Deposing):
    """Mostly shards with commands queued, which the next leader orders, while the others go on."""

    at_rest, with_commands_queued, hurried = 0.01, 0.2, 0.0


class Sharing(Deposing):
    """As a foreign key's check does, some rows are locked FOR SHARE and what is written depends on them."""

    async def statement(self, transaction, story: Story) -> None:
        if self.random.random() >= 0.4:
            await super().statement(transaction, story)
            return
        key = self.random.choice(explorer.KEYS)
        (row,) = await transaction.lock([key], LockStrength.SHARE, WaitPolicy.BLOCK)
        if key not in story.writes:
            story.shared[key] = row.value

    def check(self) -> None:
        super().check()
        versions = self.versions()
        moments = {value: at for order in versions.values() for at, value in order if value}
        for story in self.stories:
            at = moments.get(story.name)
            if at is None:
                continue
            for key, seen in story.shared.items():
                newest = [value for when, value in versions[key] if when < at][-1]
                assert newest == seen, f"{story.name} locked {seen} of {key!r}, over {newest}"


class PointsOnly(Queueing):
    """Two rows on two shards, read and written one by one: write skew and nothing else."""

    at_rest, with_commands_queued = 0.06, 0.1

    async def statement(self, transaction, story: Story) -> None:
        one, other = explorer.KEYS[0], explorer.KEYS[-1]
        if self.random.random() < 0.5:
            one, other = other, one
        if one not in story.writes:
            story.reads.append((one, await transaction.get(one)))
        await self.gates.step()
        if self.random.random() < 0.5:
            (row,) = await transaction.lock([other], LockStrength.NO_KEY_UPDATE, WaitPolicy.BLOCK)
            if other not in story.writes:
                story.bases[other] = row.value
            story.writes.add(other)
            transaction.put(other, story.name)


class ShareStory(Story):
    """What was locked without being written, too."""

    def __init__(self, name: bytes, began: int) -> None:
        super().__init__(name, began)
        self.shared: dict[bytes, bytes | None] = {}


@pytest.fixture(autouse=True)
def stories() -> Iterator[None]:
    with patch.object(explorer, "Story", ShareStory), patch.object(explorer, "STEPS", STEPS):
        yield


@pytest.mark.parametrize("kind", [Deposing, Queueing, Sharing, PointsOnly])
@pytest.mark.parametrize("level", list(Isolation))
def test_new_leaders_under_transactions_break_no_promise(kind, level):
    for seed in range(8):
        explorer.explore(seed, level, kind)


# ---- mutants -----------------------------------------------------------------------------------------


def readers_ignore_marks(monkeypatch):
    """R2."""
    explorer.readers_ignore_marks(monkeypatch)


def spans_are_not_checked(monkeypatch):
    """R3."""

    async def unchanged(*_):
        return False

    monkeypatch.setattr("shardforge.shard.leader.validation._span_changed", unchanged)


def locks_are_not_claimed(monkeypatch):
    """R6: the next leader begins without them."""
    monkeypatch.setattr(LockTable, "impose", lambda *_: None)


def a_lost_answer_counts_as_a_refusal(monkeypatch):
    """R5: the entry may have been applied."""

    async def aborted(self, _timestamp):
        self._conclude(ABORTED)

    monkeypatch.setattr(CommitProcess, "_look_for_version", aborted)


MUTANTS: list[tuple[Callable[[pytest.MonkeyPatch], None], type[Exploration], Isolation]] = [
    (readers_ignore_marks, Exploration, Isolation.REPEATABLE_READ),
    (spans_are_not_checked, Exploration, Isolation.SERIALIZABLE),
    (locks_are_not_claimed, Sharing, Isolation.READ_COMMITTED),
    (a_lost_answer_counts_as_a_refusal, Deposing, Isolation.READ_COMMITTED),
]


@pytest.mark.parametrize(("mutant", "kind", "level"), MUTANTS, ids=lambda value: getattr(value, "__name__", ""))
def test_the_explorer_catches(mutant, kind, level, monkeypatch):
    mutant(monkeypatch)
    for seed in range(SEEDS):
        try:
            explorer.explore(seed, level, kind)
        except AssertionError:
            return
    pytest.fail(f"{SEEDS} seeds found nothing wrong")


# ---- every order of a coordinator's and a resolver's commands (rule R5) --------------------------------

_TXN, _TIMESTAMP, _TERM = TxnId(7), Timestamp(10), 1
_ANCHOR, _OTHER = b"h\x00\x00a", b"h\x00\x3fd"


class Scene:
    """A transaction over two shards whose coordinator lives, and somebody who takes it for dead."""

    def __init__(self) -> None:
        self.engines = [MemoryEngine(), MemoryEngine()]
        self.index = 0
        self.answer = Outcome.UNKNOWN

    def apply(self, shard: int, command: Command) -> Outcome:
        self.index += 1
        application = Application(self.engines[shard], _TERM)
        outcome = application.apply(command)
        self.engines[shard].write(application.finish(self.index))
        return outcome

    def coordinator(self) -> Iterator[None]:
        """A step for each command, which is applied when the step is taken."""
        self.apply(1, Prepare(_TXN, _TIMESTAMP, Timestamp(1), _TERM, _ANCHOR, [(_OTHER, b"v")]))
        yield
        record = CommitRecord(_TXN, _TIMESTAMP, _TERM, _ANCHOR, (ShardId(2),), [(_ANCHOR, b"v")])
        self.answer = self.apply(0, record)
        yield
        committed = self.answer is Outcome.APPLIED
        self.apply(1, Resolve(_TXN, _TIMESTAMP if committed else Timestamp(0), [_OTHER]))

    def resolver(self, *, aborts: bool) -> Iterator[None]:
        """Whoever meets the intent."""
        while mvcc.intent(self.engines[1], _OTHER) is None:
            yield
        record = record_of(self.engines[0], _ANCHOR, _TXN)
        if record is None and aborts:
            yield
            self.apply(0, AbortRecord(_TXN, _ANCHOR))
            record = record_of(self.engines[0], _ANCHOR, _TXN)
        yield
        timestamp = record.timestamp if record is not None else Timestamp(0)
        self.apply(1, Resolve(_TXN, timestamp, [_OTHER]))

    def whole(self) -> bool:
        """Whether the transaction is everywhere or nowhere, as its coordinator says."""
        places = zip(self.engines, (_ANCHOR, _OTHER), strict=True)
        there = [mvcc.version_at(engine, key, INFINITY) is not None for engine, key in places]
        return there == [self.answer is Outcome.APPLIED] * 2


def halves(*, aborts: bool) -> int:
    """In how many orders of the steps the transaction is there by half."""
    found = 0
    for places in itertools.combinations(range(7), 3):
        scene = Scene()
        actors = [scene.resolver(aborts=aborts), scene.coordinator()]
        for step in range(7):
            next(actors[step in places], None)
        for actor in reversed(actors):
            list(itertools.islice(actor, 7))  # a resolver that came too late waits for ever
        found += not scene.whole()
    return found


def test_a_coordinator_and_a_resolver_agree_in_every_order():
    assert not halves(aborts=True)


def test_an_orphan_that_is_resolved_without_aborted_at_its_anchor_is_there_by_half():
    assert halves(aborts=False)


def test_a_record_that_overwrites_another_one_is_there_by_half(monkeypatch):
    monkeypatch.setattr(Application, "_record", lambda *_: None)
    assert halves(aborts=True)
