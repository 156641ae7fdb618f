"""Builds that are broken on purpose, to show that the workloads and their checkers notice what they are meant to."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Any
from unittest.mock import patch

import pytest

from shardforge.cluster.key import ClusterKey
from shardforge.node.keyring import Keyring
from shardforge.shard.leader import endings, locking, reads, validation, watches
from shardforge.shard.leader.leader import Leader
from shardforge.shard.locks.locks import LockTable
from shardforge.shard.locks.pending import PendingCommit
from shardforge.shard.replica.passes import Passes
from shardforge.sql.catalog.replication import slots
from shardforge.sql.catalog.replication.row_positions import Positions
from shardforge.sql.catalog.sharing.replicated import ReplicatedTables
from shardforge.sql.catalog.sharing.reserves import Reserve
from shardforge.sql.catalog.sharing.sequence_cache import SequenceCache
from shardforge.sql.catalog.sharing.sequence_service import SequenceStore
from shardforge.sql.catalog.stale import StaleCatalog
from shardforge.sql.execute.constraints.guarded import GuardedIndex
from shardforge.sql.execute.constraints.key_actions import Incoming
from shardforge.sql.execute.dml.journal import Journal
from shardforge.sql.execute.fastpath import short_query
from shardforge.sql.replication.decoder import Decoder
from shardforge.sql.replication.functions import ReplicationFunctions
from shardforge.sql.replication.slots import SessionSlots
from shardforge.sql.session.transaction import commit_key
from shardforge.sql.subscriptions.applier import Applier
from shardforge.storage.layout import DataDirectory
from shardforge.storage.newest_cache import NewestCache
from shardforge.txn.replicated.cache import TableCache
from shardforge.txn.transaction import Transaction
from tests.sim.mutation import mutated
from tests.sim.seeds import assert_noticed

GIVE, ACQUIRE = Keyring._give_to_all, LockTable.acquire


async def _nothing(*_: object) -> None:
    """Leave it out."""


async def _claim_and_forget(transaction: Transaction, key: bytes) -> None:
    await transaction.claim(key)


async def _given_to_nobody_first(keyring: Keyring, key: ClusterKey, *others: Any) -> None:
    if key.required:
        await GIVE(keyring, key, *others)


def _without_key_share(table: LockTable, key: bytes, txn: int, strength: int) -> bool:
    return not strength or ACQUIRE(table, key, txn, strength)


def _without_reservations() -> AbstractContextManager[Any]:
    return mutated(Reserve._reserve, "first + (count - 1) * sequence.increment", "first")


MUTANTS: dict[str, tuple[dict[str, Any], AbstractContextManager[Any]]] = {
    "a log that skips its sync": (
        {"workload": "counter", "faults": ("power",), "by": "counter: nobody served"},  # even the table is lost
        mutated(
            Passes.run,
            "self._blocking.sync_files(list(files), partial(self._synced, files))",
            "self._synced(files, {})",
        ),
    ),
    "a new shard whose name is not synced": (
        {"workload": "counter", "faults": ("power",), "by": "nobody served"},
        mutated(DataDirectory.publish_shard, "self.files.sync_folder(self.shards)", "pass"),
    ),
    "readers that ignore pending commits": (
        {"workload": "bank", "by": "in all accounts"},
        patch.object(PendingCommit, "hides_from", lambda *_: False),
    ),
    "a cache that forgets an index": (
        {"workload": "bank", "minutes": 0.02, "by": "the cache is stale"},
        mutated(NewestCache._add, "self.young_accounts.add(account_of(key))", "pass"),
    ),
    "claims that take a changed row": (
        {"workload": "jobs", "minutes": 0.1, "faults": ("slow-disk",), "by": "was claimed 2 times"},
        mutated(locking._first_free, "newest[0] > call.snapshot", "False"),
    ),
    "intents that are not read": (
        {"workload": "bank", "streaming": True, "by": "in all accounts"},
        mutated(reads._add_intents, "intent.txn in found", "False"),
    ),
    "commit keys that are not looked up": (
        {"workload": "once", "by": "keys"},
        patch.object(commit_key, "claim", _claim_and_forget),
    ),
    "a feed that resolves over commits under way": (
        {"workload": "fed-bank", "faults": ("slow-disk",), "by": "the sum at a resolved timestamp"},
        patch.object(watches, "_pending_in_spans", lambda *_: []),
    ),
    "a catalog that does not move on": (
        {"workload": "followed", "minutes": 0.2, "by": "in all, and 0 rows"},
        patch.object(StaleCatalog, "_entries", lambda *_: []),
    ),
    "no validation of what was read": (
        {"workload": "append", "faults": ("slow-disk",), "by": "no order"},
        patch.object(validation, "_key_changed", lambda *_: False),
    ),
    "spans that are not validated": (
        {"workload": "seats", "by": "guests"},
        patch.object(validation, "_span_changed", _nothing),
    ),
    "deferrable keys that ignore the claims of others": (
        {"workload": "queue", "faults": ("slow-disk",), "by": "was taken"},
        patch.object(GuardedIndex, "_first_claimed", lambda *_: None),
    ),
    "exclusions that ignore the claims of others": (
        {"workload": "bookings", "by": "overlap"},
        patch.object(GuardedIndex, "_first_claimed", lambda *_: None),
    ),
    "exclusions that are checked in the transaction's snapshot": (
        {"workload": "bookings", "by": "overlap"},
        mutated(GuardedIndex.check_early, "with PresentView(run.transaction)", "if True"),
    ),
    "parents that their children do not lock": (
        {"workload": "families", "by": "no parent"},
        patch.object(LockTable, "acquire", _without_key_share),
    ),
    "rows that are not locked": (
        {"workload": "triggers", "by": "the orders have"},
        patch.object(LockTable, "acquire", lambda *_: True),
    ),
    # Only a switch amid a statement shows it: the join reads the newest rows, and so sees half a commit.
    "a short join amid which others run": (
        {"workload": "twins", "first_seed": 1, "nodes": 1, "by": "half a commit"},
        patch.object(short_query, "run_or_decline", lambda function, *args: function(*args)),
    ),
    "the cluster key is required before all members hold it": (
        {"minutes": 0.01, "by": "cluster key"},
        patch.object(Keyring, "_give_to_all", _given_to_nobody_first),
    ),
    "locks that end with their leader": (
        {"workload": "tickets", "faults": ("move",), "by": "a needless 40001"},
        mutated(Leader.stands, "missed.get(incarnation, 0)", "self.tenure"),
    ),
    "a slot that moves on before its consumer has confirmed": (
        {"workload": "slot", "by": "sent_moves differs"},
        mutated(Positions.restart, "confirmed >= self._last.commit", "True"),
    ),
    "rows at the position of their commit": (
        {"workload": "slot", "by": "sent_moves differs"},
        patch.object(Positions, "take", lambda _self, commit, _size: commit - 1),
    ),
    "rows that share a position": (
        {"workload": "slot", "minutes": 0.02, "by": "two rows have the position"},
        mutated(Positions.take, "_next = position + 1", "_next = position"),
    ),
    "a slot that forgets its count of rows": (
        {"workload": "slot", "minutes": 0.05, "by": "a replay of the transaction"},
        mutated(SessionSlots.confirm, "numbering=numbering", "numbering=None"),
    ),
    "a journal that lacks deletes": (
        {"workload": "slot", "minutes": 0.02, "by": "has the events"},
        patch.object(Journal, "delete", lambda *_: None),
    ),
    "changes that overtake a message": (
        {"workload": "slot", "minutes": 0.02, "by": "has the events"},
        mutated(ReplicationFunctions.emit, "has_emitted = True", "has_emitted = False"),
    ),
    "a message that is sent only with a transaction": (
        {"workload": "slot", "minutes": 0.02, "by": "the message at"},
        mutated(Decoder._commit, "elif alone is not None", "elif False"),
    ),
    "a slot that keeps no versions": (
        {"workload": "slot", "faults": ("slow-disk",), "by": "too old"},
        patch.object(slots, "write_protected", _nothing),
    ),
    "a position that is not committed with the rows": (
        {"workload": "subscriber", "faults": ("crash",), "by": "sent_moves differs"},
        mutated(
            Applier._commit,
            "max(self._last_end[0], stored.position)",
            "stored.position",
            "max(state.applied, applied.position)",
            "self._last_end[0]",
        ),
    ),
    "sequence values that stay cached after setval": (
        {"workload": "serials", "by": "after a later reset"},
        patch.object(SequenceCache, "invalidate", lambda *_: None),
    ),
    "sequence values that are used without a lease": (
        {"workload": "serials", "nodes": 5, "faults": ("exile",), "by": "after a later reset"},
        patch.object(SequenceCache, "_is_trusted", lambda *_: True),
    ),
    "sequence values that are cached with CACHE 1": (
        {"workload": "serials", "by": "out of order"},
        patch.object(SequenceStore, "_cache_of", lambda store, _sequence: store._cache),
    ),
    "sequence values that are not reserved": (
        {"workload": "serials", "faults": ("power",), "by": "came twice"},
        _without_reservations(),
    ),
    "sequence values that a backup does not know": (
        {"workload": "serials+backup", "minutes": 0.02, "by": "will repeat the value"},
        _without_reservations(),
    ),
    "commits that mark no replicated table": (
        {"workload": "tariffs", "minutes": 0.03, "by": "is lost"},
        patch.object(ReplicatedTables, "mark", _nothing),
    ),
    "a replicated table that a standby does not mark": (
        {"workload": "standby", "by": "the standby shows"},
        patch.object(ReplicatedTables, "mark", _nothing),
    ),
    "cached rows that are read without a lease": (
        {"workload": "tariffs", "nodes": 5, "faults": ("exile",), "by": "no order"},
        mutated(TableCache._page, " or not self._coordinator.holds_lease()", ""),
    ),
    "cached rows that an older snapshot reads": (
        {"workload": "tariffs", "by": "no order"},
        mutated(TableCache._page, "timestamp < index.table.since or ", ""),
    ),
    "a fill that overlaps a mark": (
        {"workload": "tariffs", "faults": ("weather",), "by": "no order"},
        mutated(TableCache._fill, " and table.generation == generation", ""),
    ),
    "removed rows that stay cached": (
        {"workload": "tariffs", "by": "the offer is not linearizable"},
        patch.object(ReplicatedTables, "_on_grant", lambda *_: None),
    ),
    "removals that ignore the checks against a cache": (
        {"workload": "regions", "by": "has no parent"},
        patch.object(Incoming, "_exclude_cached_checks", _nothing),
    ),
    "records that stay": (
        {"minutes": 0.01, "by": "records are left"},
        mutated(endings.forget_records, "in call.records", "in ()"),
    ),
}
"""The run that notices each, and what is broken."""


@pytest.mark.mutant
@pytest.mark.parametrize("name", MUTANTS)
def test_a_broken_build_is_noticed(name: str) -> None:
    how, broken = MUTANTS[name]
    with broken:
        assert_noticed(**{"minutes": 0.08, "faults": (), **how})
