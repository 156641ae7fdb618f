"""One shard's part in a transaction's commit (`commit`). PURE."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain

from shardforge.ids import Timestamp, TxnId
from shardforge.scheduler.chunks import Pile, in_order
from shardforge.scheduler.keytables import KEYS_MAX
from shardforge.scheduler.yielding import each
from shardforge.shard.command import KeyValue
from shardforge.shard.pending import PendingCommit
from shardforge.shard.weights import COMMAND_BYTES_MAX, chunks, largest_value
from shardforge.txn.participant import PLACE_BYTES, Participant


class CommitPart:
    """The keys of one shard, and how far their commit has come."""

    __slots__ = (
        "commit",
        "loaded",
        "lost",
        "participant",
        "pieces",
        "places",
        "prepared",
        "streamed",
        "term",
        "unsent",
        "values",
        "writes",
    )

    def __init__(self, participant: Participant) -> None:
        self.participant = participant
        self.writes: list[KeyValue] = []
        self.pieces: list[Sequence[KeyValue]] = []
        """The writes as commands take them, where they become intents."""
        self.unsent: Iterator[Sequence[KeyValue]] = iter(())
        """The writes that are not ordered yet."""
        self.streamed: list[bytes] = []
        """The keys of what is intents already."""
        self.loaded: list[bytes] = []
        """The keys of rows that come in files."""
        self.places: set[bytes] = set()
        """The prefixes of the loaded keys."""
        self.lost = False
        """Whether it is the shard's next leader that links the files."""
        self.values: dict[bytes, bytes | None] | None = {}
        """The writes by key; None: readers take them from the intents."""
        self.term = participant.term
        self.prepared = False
        self.commit: PendingCommit | None = None

    def current_commit(self) -> PendingCommit:
        """The transaction's pending commit: another object if the leader changed and found the intents again."""
        assert self.commit is not None, "pending commits are set before anything is proposed"
        return self.participant.pending.commits.get(self.commit.txn, self.commit)

    def cut(self, writes: Sequence[KeyValue]) -> None:
        """Take these of the writes to be intents."""
        self.pieces += chunks(writes)
        if self.values is not None:
            self.values.update(writes)

    def has_large_value(self) -> bool:
        """Whether one value is more than a command takes. Of many writes nobody asks: they become intents anyway."""
        return len(self.writes) <= KEYS_MAX and largest_value(self.writes) > COMMAND_BYTES_MAX

    def large_commit(self, txn: TxnId, floor: Timestamp, written: list[bytes]) -> PendingCommit:
        """A pending commit of many keys that no scan has to sort. `written`: the keys of `writes`. It yields."""
        keys = Pile(each(self.streamed))
        keys += each(written)
        if not self.loaded:
            keys = Pile(in_order(keys))
            return PendingCommit(txn, floor, keys, keys)
        commit = PendingCommit(txn, floor, keys)
        commit.places = self.places.union(key[:PLACE_BYTES] for key in each(keys))
        commit.keys = Pile(chain(each(keys), each(self.loaded)))
        return commit
