"""One mutant for each clause of rules R1 to R6 (docs/ARCHITECTURE.md), and the workload that catches it.

Three ways, all over the real code:

- the seeded explorer of `test_txn_explorer`, with more keys that are absent at first;
- the same with shards that lose their leader and are led anew in another term, without their locks, while the
  transactions go on: what a leading node spares itself by ending its leader term (decision 7), and what the
  rules about terms, locks and versions are there for;
- every interleaving of a coordinator's and a resolver's commands on two shards (`commands_in_every_order`).
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from shardforge.errors import TransactionError
from shardforge.ids import ShardId, Timestamp, TxnId
from shardforge.shard import application
from shardforge.shard.application import Application
from shardforge.shard.command import (
    AbortRecord,
    Command,
    CommitRecord,
    Forget,
    Outcome,
    Prepare,
    Resolve,
    record_of,
)
from shardforge.shard.leader.locks import LockTable
from shardforge.shard.proposals import Proposals
from shardforge.shard.replica import Replica
from shardforge.storage import mvcc
from shardforge.storage.memory import MemoryEngine
from shardforge.txn.commit import CommitProcess
from shardforge.txn.coordinator import Isolation, LockStrength, WaitPolicy
from shardforge.txn.participant import Participant
from tests.property import test_txn_explorer as explorer
from tests.property.test_txn_explorer import Exploration, Gates, Story, VirtualLoop

SEEDS = 400
STEPS_BETWEEN = 30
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
    """Shards are led anew now and then, in a newer term; everybody's locks and pending commits there are lost."""

    at_rest, with_commands_queued, hurried = 0.05, 0.1, 0.8
    """How likely it is at a step, and that nobody gets to do anything before there is the new leader."""

    def __init__(self, seed: int, level: Isolation, *, crashes: bool) -> None:
        super().__init__(seed, level, crashes=crashes)
        self.gates: HurryingGates = HurryingGates()

    async def one_step(self, *, time_share: float = 0.05) -> None:
        if self.clients:
            for participant in self.store.participants[1:]:
                # What is queued when leadership is lost is ordered by the next leader.
                queued = participant.replica._proposals.queued
                if self.random.random() < (self.with_commands_queued if queued else self.at_rest):
                    self.depose(participant)
                    if self.random.random() < self.hurried:
                        await self.elect()
        await super().one_step(time_share=time_share)

    async def elect(self) -> None:
        """Have every shard served again before any transaction goes on."""
        self.gates.begin_to_hurry()
        for _ in range(60):
            await asyncio.sleep(0)
        self.gates.hurry = False

    def depose(self, participant: Participant) -> None:
        replica = participant.replica
        assert isinstance(replica, Replica)
        if not replica.led_term:
            return
        lost, participant.locks = participant.locks, LockTable()
        for wait in list(self.store.coordinator.waits._waits.values()):
            if wait.table is lost and not wait.future.done():
                wait.future.set_exception(TransactionError("the row lock was lost", "40001"))
        replica._end_serving()
        replica._node.raft.become_follower(replica.term + 1, 0)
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


def explore(kind: type[Exploration], seed: int, level: Isolation) -> None:
    loop = VirtualLoop()
    try:
        exploration = kind(seed, level, crashes=True)
        loop.run_until_complete(exploration.run())
        exploration.check()
    finally:
        left = asyncio.all_tasks(loop)
        for task in left:
            task.cancel()
        if left:
            loop.run_until_complete(asyncio.wait(left))
        loop.close()


@pytest.mark.parametrize("kind", [Deposing, Queueing, Sharing, PointsOnly])
@pytest.mark.parametrize("level", list(Isolation))
def test_new_leaders_under_transactions_cost_retries_and_nothing_else(kind, level):
    for seed in range(8):
        explore(kind, seed, level)


FOUND = [
    # A commit whose lock had been lost did not take it again: whoever held it by then overwrote what was committed.
    (8, Deposing, Isolation.REPEATABLE_READ),
    # What was read was validated at a shard that was not led there any more: it had lost its pending commits.
    (78, PointsOnly, Isolation.SERIALIZABLE),
]
"""Seeds that once found a mistake."""


@pytest.mark.parametrize(("seed", "kind", "level"), FOUND)
def test_what_was_found_stays_mended(seed, kind, level):
    explore(kind, seed, level)


# ---- mutants -----------------------------------------------------------------------------------------


def timestamp_drawn_before_the_marks(monkeypatch):
    """R1: whoever begins between draw and pending commits reads above the timestamp, and not what will have it."""
    original = CommitProcess.run

    async def hasty(self):
        self._coordinator = _Drawn(self._coordinator, await self._coordinator.oracle.next())
        for _ in range(STEPS_BETWEEN):
            await asyncio.sleep(0)
        await original(self)

    monkeypatch.setattr(CommitProcess, "run", hasty)


class _Drawn:
    """A coordinator whose next timestamp is drawn already."""

    def __init__(self, coordinator, timestamp: Timestamp) -> None:
        self._coordinator = coordinator
        self.oracle = SimpleNamespace(try_next=lambda: timestamp)

    def __getattr__(self, name: str):
        return getattr(self._coordinator, name)


def prepare_ignores_the_term(monkeypatch):
    """R1, for Prepare alone."""
    original = application._APPLY[Prepare]

    def careless(self, command):
        self._named, named = command.term, self._named
        try:
            return original(self, command)
        finally:
            self._named = named

    monkeypatch.setitem(application._APPLY, Prepare, careless)


def entries_are_proposed_again_in_a_new_term(monkeypatch):
    """R1: what is in the log, and may yet be applied, is queued once more when leadership is lost."""
    original = Proposals.lose

    def again(self, *, queued):
        if not queued:
            logged, self._logged = self._logged, {}
            self.queued = [p for entry in logged.values() for p in entry.proposals] + self.queued
        original(self, queued=queued)

    monkeypatch.setattr(Proposals, "lose", again)


def readers_ignore_marks(monkeypatch):
    """R2."""
    explorer.readers_ignore_marks(monkeypatch)


def spans_are_not_checked(monkeypatch):
    """R3."""

    async def unchanged(*_):
        return False

    monkeypatch.setattr(Participant, "span_changed", unchanged)


def absent_rows_are_not_checked(monkeypatch):
    """R3: a key that held nothing at the snapshot counts as not read."""
    original = Participant.key_changed

    def present_only(self, key, txn, since, until):
        return self.read_now(key, since) is not None and original(self, key, txn, since, until)

    monkeypatch.setattr(Participant, "key_changed", present_only)


def shared_locks_are_not_checked(monkeypatch):
    """R3: rows that were locked and not written."""
    original = CommitProcess._validate_locks

    async def written_only(self):
        transaction = self._transaction
        every, written = transaction.locks, transaction.writes.values
        transaction.locks = {key: held for key, held in every.items() if key in written}
        try:
            await original(self)
        finally:
            transaction.locks = every

    monkeypatch.setattr(CommitProcess, "_validate_locks", written_only)


def versions_are_not_checked(monkeypatch):
    """R4: what a write was computed from."""
    monkeypatch.setattr(Participant, "version_unchanged", _anyway)


def lost_locks_are_not_taken_again(monkeypatch):
    """R4: a commit whose lock was lost writes under nobody's lock."""
    original = CommitProcess._validate_locks

    async def careless(self):
        with patch.object(LockTable, "acquire", lambda *_: True):
            await original(self)

    monkeypatch.setattr(CommitProcess, "_validate_locks", careless)


def the_record_goes_before_the_intents(monkeypatch):
    """R5: a commit record is collected early."""
    original = CommitProcess._resolve

    def early(self):
        anchor = self._parts[0]
        forget = Forget(self._transaction.id, anchor.writes[0][0])
        anchor.participant.propose(forget, lambda _: None)
        original(self)

    monkeypatch.setattr(CommitProcess, "_resolve", early)


def served_before_an_own_entry_is_applied(monkeypatch):
    """R6: while entries of its predecessor are not applied."""
    original = Replica._role_changed

    def hasty(self):
        original(self)
        if self._node.is_leader and not self.led_term:
            self.led_term = self._node.term
            self._call_serving_waiters()

    monkeypatch.setattr(Replica, "_role_changed", hasty)


def reads_are_validated_where_nobody_leads(monkeypatch):
    """R6, for validation: a shard that lost its pending commits with its leadership is asked all the same."""

    async def hasty(self):
        await self._validate_locks()
        if any(part.participant.term != part.term for part in self._parts):
            raise TransactionError("another leader", "40001")
        transaction, shard_of = self._transaction, self._coordinator.router.shard_of
        since, until = transaction.snapshot, self._timestamp
        for key in transaction.reads.keys if since else ():
            if shard_of(key).key_changed(key, transaction.id, since, until):
                raise TransactionError("it has changed", "40001")

    monkeypatch.setattr(CommitProcess, "_validate", hasty)


async def _anyway(*_: object) -> bool:
    return True


MUTANTS: list[tuple[Callable[[pytest.MonkeyPatch], None], type[Exploration], Isolation]] = [
    (timestamp_drawn_before_the_marks, Exploration, Isolation.REPEATABLE_READ),
    (prepare_ignores_the_term, Queueing, Isolation.REPEATABLE_READ),
    (entries_are_proposed_again_in_a_new_term, Deposing, Isolation.READ_COMMITTED),
    (readers_ignore_marks, Exploration, Isolation.REPEATABLE_READ),
    (spans_are_not_checked, Exploration, Isolation.SERIALIZABLE),
    (absent_rows_are_not_checked, Exploration, Isolation.SERIALIZABLE),
    (shared_locks_are_not_checked, Sharing, Isolation.READ_COMMITTED),
    (versions_are_not_checked, Deposing, Isolation.READ_COMMITTED),
    (lost_locks_are_not_taken_again, Deposing, Isolation.REPEATABLE_READ),
    (the_record_goes_before_the_intents, Exploration, Isolation.READ_COMMITTED),
    (served_before_an_own_entry_is_applied, Deposing, Isolation.SERIALIZABLE),
    (reads_are_validated_where_nobody_leads, PointsOnly, Isolation.SERIALIZABLE),
]


FIRST_SEEDS = {prepare_ignores_the_term: 188}
"""Where to begin for those that few seeds find; all others are tried after it."""


@pytest.mark.parametrize(("mutant", "kind", "level"), MUTANTS, ids=lambda value: getattr(value, "__name__", ""))
def test_the_explorer_catches(mutant, kind, level, monkeypatch):
    mutant(monkeypatch)
    first = FIRST_SEEDS.get(mutant, 0)
    for seed in range(first, first + SEEDS):
        try:
            explore(kind, seed, level)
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
        there = [mvcc.newest(engine, key) is not None for engine, key in places]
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
