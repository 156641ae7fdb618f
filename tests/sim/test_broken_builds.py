"""Builds that are broken on purpose: the simulator notices each of them."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager
from typing import Any
from unittest.mock import patch

import pytest

from shardforge.errors import QueryError
from shardforge.ids import INFINITY, Timestamp
from shardforge.raft.messages import Message, MessageKind
from shardforge.raft.state import Raft
from shardforge.shard.log import MemoryLog
from shardforge.shard.pending import PendingCommit
from shardforge.sim.faults import KINDS
from shardforge.sim.workloads.queue import TAKEN_TWICE
from shardforge.sql.catalog.following import FollowerCatalog
from shardforge.sql.execute.constraints import deferrable_keys
from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.fastpath import at_once
from shardforge.sql.session.transaction import commit_key
from shardforge.sql.session.transaction.stale_reads import Past
from shardforge.storage import mvcc
from shardforge.txn import closed, reads
from shardforge.txn.commit import CommitProcess
from shardforge.txn.feed import Feed
from shardforge.txn.followed import FollowedShard
from shardforge.txn.history import History
from shardforge.txn.lease import Lease
from shardforge.txn.participant import Participant
from shardforge.txn.transaction import Transaction
from tests.sim.seeds import assert_noticed


def _acknowledge_at_once(raft: Raft, to: int, index: int, sent_at: int = 0) -> None:
    raft.messages.append(Message(MessageKind.APPEND_RESPONSE, to, raft.id, raft.term, index, sent_at=sent_at))


async def _resolve_now(feed: Feed) -> Timestamp:
    return await feed._coordinator.oracle.next()


async def _claim_and_forget(transaction: Transaction, key: bytes) -> None:
    await transaction.claim(key)


UNSPLIT = tuple(kind for kind in KINDS if kind != "split")
"""These builds are broken elsewhere; one whose answers run ahead of its disk answers forever once replicas split."""


async def _read_at_once(_history: History, _until: Timestamp) -> None:
    """Read a backup without waiting for commits under way."""


async def _without_validation(_commit: CommitProcess) -> None:
    """Believe everything that was read."""


async def _count_only(key: deferrable_keys._Key, due: dict[bytes, Row], run: Run) -> None:
    """Count the rows of a key, and lock nothing."""
    for row in due.values():
        if await key._count(row, run) > 1:
            raise QueryError("two rows have the key", TAKEN_TWICE)


MUTANTS: dict[str, tuple[str, Sequence[str], AbstractContextManager[Any]]] = {
    "an fsync that does nothing": (
        "counter",
        ("power", "crash"),
        patch.object(MemoryLog, "sync", lambda log: log.last_index),
    ),
    "acknowledged before it is durable": (
        "counter",
        UNSPLIT,
        patch.object(Raft, "respond_to_append", _acknowledge_at_once),
    ),
    "a lease without a quorum": (
        "register",
        ("pause", "partition"),
        patch.object(Lease, "held", lambda _lease: True),
    ),
    "readers that ignore pending commits": (
        "bank",
        UNSPLIT,
        patch.object(PendingCommit, "hides_from", lambda _commit, _timestamp: False),
    ),
    "commit keys that are not looked up": (
        "once",
        UNSPLIT,
        patch.object(commit_key, "claim", _claim_and_forget),
    ),
    "a feed that resolves over commits under way": (
        "fed-bank",
        UNSPLIT,
        patch.object(Feed, "resolve", _resolve_now),
    ),
    "closing over commits under way": (
        "followed",
        UNSPLIT,
        patch.object(closed, "_before_commits", lambda _replica: INFINITY),
    ),
    "reading at a closed timestamp before its entries are applied": (
        "followed",
        UNSPLIT,
        patch.object(closed, "_holds", lambda _applied, _closed: True),
    ),
    "reading where versions were collected": (
        "followed",
        UNSPLIT,
        patch.object(FollowedShard, "kept_from", Timestamp(0)),
    ),
    "a catalog that does not move on": (
        "followed",
        UNSPLIT,
        patch.object(FollowerCatalog, "_changed", lambda catalog, _timestamp: not catalog._as_of),
    ),
    "bounded readers that accept any age": (
        "followed",
        UNSPLIT,
        patch.object(Past, "_age_us_max", lambda _past: None),
    ),
    "no validation of what was read": (
        "append",
        UNSPLIT,
        patch.object(CommitProcess, "_validate", _without_validation),
    ),
    "deferrable keys that are counted without a lock": (
        "queue",
        UNSPLIT,
        patch.object(deferrable_keys._Key, "check", _count_only),
    ),
    "a backup that does not wait for commits under way": (
        "backup",
        UNSPLIT,
        patch.object(History, "_apply", _read_at_once),
    ),
    "a backup that does not know what was deleted": (
        "backup",
        UNSPLIT,
        patch.object(mvcc, "deletions", lambda _pairs, _after, _until: []),
    ),
}


FIRST_SEEDS = {
    "closing over commits under way": 5,
    "bounded readers that accept any age": 18,
    "no validation of what was read": 17,
    "a backup that does not know what was deleted": 23,
}


async def _versions_only(_participant: Participant, _commit: PendingCommit, _key: bytes) -> None:
    """Take it that a pending commit's intents are versions already."""


@pytest.mark.interpreted
def test_a_short_join_amid_which_others_run_is_noticed() -> None:
    """Only a switch amid a statement shows it: the join reads the newest rows, and so sees half a commit."""
    with patch.object(at_once, "tried", lambda function, *args: function(*args)):
        assert_noticed(1, workload="twins", faults=())


@pytest.mark.interpreted
def test_intents_that_are_not_read_are_noticed() -> None:
    with patch.object(reads, "committed_by", _versions_only):
        assert_noticed(0, workload="bank", faults=UNSPLIT, streaming=True)


@pytest.mark.parametrize("name", MUTANTS)
@pytest.mark.interpreted
def test_a_broken_build_is_noticed(name: str) -> None:
    workload, faults, broken = MUTANTS[name]
    with broken:
        assert_noticed(FIRST_SEEDS.get(name, 0), workload=workload, faults=faults)
