"""Finishing what a crash left half done: intents without a coordinator, records without a use. Rule R5.

When a shard begins to serve, its intents become pending commits with nobody to settle them (orphans). For each such
transaction the resolver first makes the decision final at the anchor, writing ABORTED unless a commit
record is there, and then resolves the intents of every shard the same way. The record goes when all of
them are durably resolved.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable

from shardforge.ids import Timestamp, TxnId
from shardforge.shard.command import (
    AbortRecord,
    Forget,
    Record,
)
from shardforge.shard.router import Router
from shardforge.txn.bulk.loaded import link
from shardforge.txn.participant import Participant
from shardforge.txn.resolution import resolved


class Resolver:
    """Settles orphans over all shards of this node."""

    def __init__(
        self,
        router: Router[Participant],
        alive: Callable[[TxnId], bool],
        tell: Callable[[Iterable[bytes], Timestamp], None],
    ) -> None:
        """`alive`: whether a transaction has its coordinator still, so that its intents are nobody else's business.

        `tell` those who follow commits of keys that turn out to be committed.
        """
        self._router = router
        self._alive = alive
        self._tell = tell
        self.resolved = 0

    def orphans(self) -> dict[TxnId, bytes]:
        """The transactions with intents and no coordinator, and their anchors."""
        return {
            commit.txn: commit.anchor
            for participant in self._router.shards
            for commit in participant.pending.commits.values()
            if commit.orphan and not self._alive(commit.txn)
        }

    async def settle_all(self) -> None:
        """Settle every orphan, and forget records that nothing refers to."""
        orphans = self.orphans()
        for txn, anchor in orphans.items():
            await self.settle(txn, anchor)
        await self._forget_spent_records()

    async def settle(self, txn: TxnId, anchor: bytes) -> None:
        """Make the transaction's fate final, and carry it out everywhere."""
        record = await self._decided(txn, anchor)
        if record is None:
            return  # the anchor's replica stopped, or leads no more: nothing is decided
        if await self._carry_out(txn, record):
            await self._router.shard_of(anchor).ordered(Forget(txn, anchor))
            self.resolved += 1

    async def _decided(self, txn: TxnId, anchor: bytes) -> Record | None:
        home = None
        while home is not self._router.shard_of(anchor):  # it may be split meanwhile
            home = self._router.shard_of(anchor)
            if await home.record(anchor, txn) is None:
                await home.ordered(AbortRecord(txn, anchor))
            record = await home.record(anchor, txn)
            if record is not None:
                return record
        return None

    async def _carry_out(self, txn: TxnId, record: Record) -> bool:
        """Resolve the intents that are left; whether all of them are (rule R5: until then the record stays)."""
        resolving = []
        served = True
        for participant in self._router.shards:
            if not participant.term:
                served = False  # the shard's next leader finds what is left
                continue
            commit = participant.pending.commits.get(txn)
            if commit is None:
                continue
            if record.committed:
                if commit.files and not await link(participant, txn, record.timestamp, commit.files):
                    served = False
                    continue
                self._tell(commit.keys, record.timestamp)
                commit.committed, commit.timestamp = True, record.timestamp
                commit.settle()
            resolving.append(resolved(participant, txn, record.timestamp, commit.intents))
        return all(await asyncio.gather(*resolving)) and served

    async def _forget_spent_records(self) -> None:
        for participant in self._router.shards:
            if not participant.term:
                continue
            for txn, anchor in await participant.records():
                if self._is_spent(txn):
                    await participant.ordered(Forget(txn, anchor))

    def _is_spent(self, txn: TxnId) -> bool:
        """Whether nobody needs the record.

        A shard that is not led here has no pending commits, whatever intents it has.
        """
        return not self._alive(txn) and not any(
            not participant.term or txn in participant.pending.commits for participant in self._router.shards
        )
