"""Removes the commit records of this process's transactions once no intent refers to them (rule R5).

An *intent* is a write that its shard has not yet resolved into a row version. Resolving it may need the transaction's
commit record, which is stored next to one written key, the *anchor*.

Records are removed in batches, so that removal costs a commit no extra message or log entry. If the process exits
first, the leaders remove its remaining records (`shard.leader.orphans`).
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import Final

from shardforge import limits
from shardforge.ids import TxnId
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.scheduler.waiting import Signal
from shardforge.shard.calls.commits import ForgetRecords
from shardforge.shard.client.client import Shard, ShardClient
from shardforge.shard.leader.orphans import pending_in

SECONDS: Final = 10.0
RECORDS_MAX: Final = limits.declare(__name__, "RECORDS_MAX", 2_000, small=4)
"""Once this many records have accumulated, they are removed without waiting for the interval."""
RECORDS_A_CALL: Final = limits.declare(__name__, "RECORDS_A_CALL", 500, small=2)


class SpentRecords:
    """The commit records of this process's finished transactions that have not been removed yet."""

    def __init__(self, client: ShardClient) -> None:
        self._client = client
        self._anchors: dict[TxnId, bytes] = {}
        self._shards: dict[Shard, None] = {}
        """The shards in which these transactions may still have intents."""
        self._due = Signal()

    def add(self, txn: TxnId, anchor: bytes, shards: Iterable[Shard]) -> None:
        """Schedule a transaction's record for removal. `shards` are the shards in which it wrote intents."""
        self._anchors[txn] = anchor
        for shard in shards:
            self._shards[shard] = None
        if not len(self._anchors) % RECORDS_MAX:
            self._due.send()

    def job(self) -> Job:
        """Return the background job that removes records."""
        return Job("commit records", Lifetime.INCARNATION, self.remove, partial(self._due.wait, SECONDS))

    async def remove(self) -> None:
        """Remove the records that no intent refers to any more. Raises 57P03."""
        anchors, shards = self._anchors, self._shards
        self._anchors, self._shards = {}, {}
        try:
            pending = await pending_in(self._client, [shard.descriptor.span.bounds for shard in shards])
            homes: dict[Shard, list[tuple[TxnId, bytes]]] = {}
            for txn, anchor in anchors.items():
                if txn not in pending:
                    homes.setdefault(self._client.router.shard_of(anchor), []).append((txn, anchor))
            for shard, records in homes.items():
                for first in range(0, len(records), RECORDS_A_CALL):
                    some = records[first : first + RECORDS_A_CALL]
                    await shard.ask(ForgetRecords(some))
                    for txn, _ in some:
                        del anchors[txn]
        finally:
            if anchors:
                self._anchors.update(anchors)
                spans = [shard.descriptor.span.bounds for shard in shards]
                self._shards.update({part[0]: None for span in spans for part in self._client.router.shards_of(*span)})
