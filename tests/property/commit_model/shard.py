"""The model's rows, and the replicated state of a shard."""

from dataclasses import dataclass
from typing import Any, NamedTuple

# CHILD and CHILD2 refer to PARENT, UNIQUE is an entry of a unique index, and CATALOG defines the table.
A, PARENT, CHILD, B, UNIQUE, CHILD2, CATALOG = KEYS = range(7)
CHILDREN = CHILD, CHILD2
AT_FIRST = A, PARENT, B, CATALOG
KEY_SHARE, UPDATE, DELETE = 1, 2, 3
"""The strengths of locks. Two of UPDATE exclude each other, and DELETE excludes all."""
ABORTED = -1
"""It stands where a committed transaction has its timestamp."""
LOST = "lost"
"""A call has no answer. It was carried out, or will be, or never."""


class RefusedError(Exception):
    """The transaction fails: 40001, 40P01, 55P03, or a constraint."""


class MovedError(Exception):
    """The tenure is over. The caller asks the next leader."""


class GoneError(Exception):
    """The process that ran this has ended, or was declared dead."""


class Version(NamedTuple):
    at: int
    txn: Any
    exists: bool


class Intent(NamedTuple):
    txn: Any
    floor: int
    anchor: int
    exists: bool


class Lock(NamedTuple):
    strength: int
    epoch: int
    number: int


@dataclass
class Pending:
    """A pending commit on one row. Its timestamp will be above the floor."""

    txn: Any
    floor: int
    logged: bool = False


@dataclass
class Entry:
    command: Any
    result: Any = None
    applied: bool = False


def newest(versions, at=None):
    """The newest version, at or before a timestamp."""
    return next(version for version in reversed(versions) if at is None or version.at <= at)


def is_of(txn, found):
    """Whether there is a pending commit or an intent, and it is the transaction's."""
    return found is not None and found.txn is txn


class Shard:
    """Only log entries change it, so it survives every leader."""

    def __init__(self, world, low, high):
        self.world, self.broken, self.low, self.high = world, world.broken, low, high
        self.rows = {key: [Version(0, None, key in AT_FIRST)] for key in self.keys}
        self.intents = {}
        self.records = {}  # (anchor, transaction): its timestamp, or ABORTED
        self.receipts = {}  # name: {lone change: its timestamp}
        self.missed = {}  # incarnation: the last lock reclaim that it has missed
        self.closed = 0  # all later commits are above this timestamp
        self.log = []  # the entries that no majority is known to have
        self.leader = None

    @property
    def keys(self):
        return range(self.low, self.high)

    def apply(self, last):
        """Apply the log up to and with an entry."""
        while not last.applied:
            entry = self.log.pop(0)
            entry.result, entry.applied = entry.command(), True

    def write(self, key, version):
        if version not in self.rows[key]:
            self.rows[key] = sorted([*self.rows[key], version], key=lambda one: one.at)
            self.leader.board.post()
            if not self.broken("newest timestamps are forgotten"):
                self.leader.newest = max(self.leader.newest, version.at)

    def resolve(self, txn, keys, at):
        """Turn the transaction's intents into versions, or drop them."""
        for key in keys:
            if is_of(txn, self.intents.get(key)):
                intent = self.intents.pop(key)
                if at != ABORTED:
                    self.write(key, Version(at, txn, intent.exists))

    def record(self, txn, anchor, at, writes):
        """Say how a transaction has ended, unless that is said already, and write its rows of this shard."""
        known = self.records.setdefault((anchor, txn), at)
        if known == at != ABORTED:
            for key, exists in writes.items():
                self.write(key, Version(at, txn, exists))
            self.resolve(txn, writes, at)
        return known

    def close(self):
        """The leader promises that all later commits are above a timestamp."""
        floors = [one.floor for one in (*self.leader.pending.values(), *self.intents.values())]
        if not self.leader.over:
            floors = [] if self.broken("timestamps are closed too early") else floors
            self.closed = max(self.closed, min([self.leader.newest, *floors]))
        return self.closed

    def miss(self, incarnations, epoch):
        """These have lost their locks in this shard, also if a later leader hears of them again."""
        if not self.broken("reclaims are not logged"):
            self.missed |= dict.fromkeys(incarnations, epoch)

    def split(self, at):
        """The new shard, which has the keys from `at` on."""
        new = Shard(self.world, at, self.high)
        new.missed, new.closed, self.high = dict(self.missed), self.closed, at
        new.rows = {key: self.rows[key] for key in new.keys}
        new.intents = {key: self.intents.pop(key) for key in new.keys if key in self.intents}
        moved = {(anchor, txn): self.records.pop((anchor, txn)) for anchor, txn in list(self.records) if anchor >= at}
        if not self.broken("records do not follow their row"):
            new.records = moved
        if not self.broken("a split leaves the receipts behind"):
            new.receipts = dict(self.receipts)
        return new

    def merge(self, right):
        self.high, self.closed = right.high, min(self.closed, right.closed)
        self.rows |= right.rows
        self.intents |= right.intents
        self.records |= right.records
        self.missed |= {one: max(epoch, self.missed.get(one, 0)) for one, epoch in right.missed.items()}
        if not self.broken("a merge leaves the receipts behind"):
            self.receipts |= right.receipts
