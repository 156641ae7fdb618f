"""Clusters whose clients are connected to all nodes, under every fault; and broken builds that this notices."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import Any
from unittest.mock import patch

import pytest

from shardforge.ids import Timestamp
from shardforge.node import replica_reads
from shardforge.node.commit_outcomes import CommitOutcomes
from shardforge.node.replica_reads import ReplicaReads
from shardforge.server.pgwire.control import ControlMessages
from shardforge.server.pgwire.journal import Journal
from shardforge.shard.decisions import Decisions
from shardforge.sim.cluster import SimNode
from shardforge.sim.faults import KINDS, Faults
from shardforge.sim.run import simulate
from shardforge.sim.workloads.basic import AT_THE_LEADER, WORKLOADS
from shardforge.sql.catalog.loans import Loans
from shardforge.sql.remote.service import TransactionService
from shardforge.sql.remote.session import RemoteSession
from shardforge.sql.remote.transaction import RemoteTransaction
from shardforge.txn.closed import closed_now
from shardforge.txn.coordinator import Locked, LockStrength, WaitPolicy
from shardforge.txn.read_index import ReadIndex
from shardforge.txn.replica_store import ReplicaStore
from shardforge.txn.store import Store
from shardforge.txn.transaction import Transaction

MINUTES = 0.15
SPREAD = [name for name in WORKLOADS if name not in AT_THE_LEADER]


@pytest.mark.parametrize("workload", SPREAD)
def test_nothing_is_wrong_wherever_clients_are_connected(workload: str) -> None:
    remote = 0
    for seed in (1, 2):
        report = simulate(seed, minutes=MINUTES, workload=workload, anywhere=True)
        assert not report.violations, report
        remote += report.answers["remote"]
    assert remote > 50


@pytest.mark.parametrize("seed", [13, 34])
def test_a_recall_does_not_overtake_a_commit_and_no_commit_is_replayed(seed: int) -> None:
    assert not simulate(seed, minutes=MINUTES, workload="ledger", anywhere=True).violations


@pytest.mark.interpreted
def test_clients_learn_what_became_of_commits_whose_leader_was_lost() -> None:
    told, outcome = set(), CommitOutcomes.outcome

    async def heard(outcomes: CommitOutcomes, number: int, term: int, begun_ns: int) -> bool | None:
        known = await outcome(outcomes, number, term, begun_ns)
        told.add(known)
        return known

    with patch.object(CommitOutcomes, "outcome", heard), _crashes_amid_commits():
        for seed in range(40):
            report = simulate(seed, minutes=MINUTES, workload="counter", faults=("crash",), anywhere=True)
            assert not report.violations
            if told >= {True, False}:
                return
    pytest.fail(f"in 40 runs clients heard {told}")


@contextmanager
def _crashes_amid_commits() -> Iterator[None]:
    """Crashes are those of the leading node, a moment after another node has asked it to commit."""
    with _crashes_after(RemoteTransaction, "commit", COMMIT, lambda transaction: transaction.changes):
        yield


@contextmanager
def _crashes_amid_permits(permit: Any) -> Iterator[None]:
    """The same, where the leading node has run the statements and commits by itself."""
    with _crashes_after(ControlMessages, "permit", permit, lambda control: not control._service.busy):
        yield


@contextmanager
def _crashes_after(owner: type, name: str, method: Any, counts: Callable[[Any], bool]) -> Iterator[None]:
    asked: list[asyncio.Future[None]] = []

    async def watched(itself: Any, *args: Any) -> None:
        if asked and counts(itself):
            asked.pop().set_result(None)
        await method(itself, *args)

    async def crash(faults: Faults, _node: SimNode, seconds: float) -> None:
        await asyncio.sleep(3)  # a node that has just started cannot tell that a commit has not happened
        asked[:] = [asyncio.get_running_loop().create_future()]
        await asyncio.wait(asked, timeout=1)
        await asyncio.sleep(faults._world.random.uniform(0, 0.003))
        for node in [node for node in faults._nodes if node.serves]:
            await faults.crash(node, seconds)

    with patch.object(owner, name, watched), patch.dict(KINDS, {"crash": crash}):
        yield


def test_a_commit_with_a_permit_happens_once() -> None:
    with _crashes_amid_permits(ControlMessages.permit):
        for seed in range(2):
            assert not simulate(seed, minutes=MINUTES, workload="tickets", faults=("crash",), anywhere=True).violations


@pytest.mark.interpreted
def test_transactions_go_on_at_the_next_leader() -> None:
    replayed, compared = 0, Journal._compared

    def counted(journal: Journal, data: bytes) -> bytes:
        nonlocal replayed
        rest = compared(journal, data)
        replayed += not journal.replaying
        return rest

    with patch.object(Journal, "_compared", counted):
        for seed in range(20):  # only some runs lose their leader amid a transaction
            assert not simulate(seed, minutes=MINUTES, workload="tickets", faults=("crash",), anywhere=True).violations
            if replayed > 3:
                break
    assert replayed > 3


async def _nothing(*_: Any) -> None:
    """Leave it out."""


async def _believed(transaction: RemoteTransaction) -> None:
    """Take a commit whose answer was lost for done."""
    try:
        await COMMIT(transaction)
    except Exception:  # noqa: BLE001
        transaction.committed = True


COMMIT = RemoteTransaction.commit


def _whatever_is_closed(store: Store, _since: Timestamp) -> ReadIndex:
    """A read index that lacks what clients were told of."""
    closed = closed_now(store.oracle.last, store.participants)
    return ReadIndex(closed.timestamp, closed.applied)


def _without_own(store: ReplicaStore, timestamp: Timestamp, _own: object) -> Transaction:
    """A query that overlooks what its transaction has written."""
    return BEGIN(store, timestamp, None)


BEGIN = ReplicaStore.begin


def _whatever_comes(journal: Journal, data: bytes) -> bytes:
    """Take a replay's answers for those that the client has."""
    return COMPARED(journal, bytes(journal._expected[: len(data)]) + data[len(journal._expected) :])


COMPARED = Journal._compared


async def _unshared(
    transaction: RemoteTransaction, keys: Sequence[bytes], strength: LockStrength, policy: WaitPolicy
) -> list[Locked]:
    """Read the rows that are to be kept from being deleted, and lock nothing."""
    if strength is not LockStrength.KEY_SHARE:
        return await LOCK(transaction, keys, strength, policy)
    found = zip(keys, await transaction.get_many(keys), strict=True)
    return [Locked(key, granted=True, value=value, changed=False) for key, value in found]


LOCK = RemoteTransaction.lock


def _told_again(catching_up: Any, index: ReadIndex) -> None:
    replica_reads._tell(catching_up._waiters, index)


@contextmanager
def _forgetful() -> Iterator[None]:
    with patch.object(Decisions, "note", lambda *_: None), _crashes_amid_commits():
        yield


MUTANTS: dict[str, tuple[int, str, Sequence[str], AbstractContextManager[Any]]] = {
    "tables that are not locked": (
        39,
        "ddl",
        (),
        patch.object(TransactionService, "_lock_tables_now", lambda *_: True),
    ),
    "definitions that are no more": (2, "ddl", (), patch.object(TransactionService, "_is_current", lambda *_: True)),
    "writes that the leader does not hear of": (0, "once", (), patch.object(RemoteSession, "hand_over", _nothing)),
    "a lost answer taken for a commit": (
        2,
        "counter",
        tuple(KINDS),
        patch.object(RemoteTransaction, "commit", _believed),
    ),
    "commits that replicas do not remember": (0, "counter", ("crash",), _forgetful()),
    "replicas that are not waited for": (0, "bank", ("weather",), patch.object(ReplicaReads, "_behind", lambda *_: [])),
    "a read index without what clients were told of": (
        2,
        "append",
        ("weather",),
        patch.object(replica_reads, "read_index", _whatever_is_closed),
    ),
    "replicas read without what the transaction has written": (
        0,
        "bank",
        ("weather",),
        patch.object(ReplicaStore, "begin", _without_own),
    ),
    "a read index that is told twice": (
        1,
        "counter",
        ("slow-disk",),
        patch.object(replica_reads._CatchingUp, "_end", _told_again),
    ),
    "a replay that is not compared": (1, "tickets", ("crash",), patch.object(Journal, "_compared", _whatever_comes)),
    "parents that their children do not lock": (0, "families", (), patch.object(RemoteTransaction, "lock", _unshared)),
    "loans that are not recalled": (0, "ledger", (), patch.object(Loans, "recall", _nothing)),
    "a recall that locks nothing": (0, "ledger", (), patch.object(RemoteTransaction, "lock_late", lambda *_: None)),
    "commits without a permit": (0, "tickets", ("crash",), _crashes_amid_permits(_nothing)),
}
"""By name: the first seed to try, workload, faults, and what is broken."""


@pytest.mark.parametrize("name", MUTANTS)
@pytest.mark.interpreted
def test_a_broken_build_is_noticed(name: str) -> None:
    first, workload, faults, broken = MUTANTS[name]
    with broken:
        for seed in range(first, first + 40):
            if simulate(seed, minutes=MINUTES, workload=workload, faults=faults, anywhere=True).violations:
                return
    pytest.fail("40 seeds found nothing wrong")
