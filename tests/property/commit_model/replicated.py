"""Rules C1 to C6 of replicated tables: each process caches their rows, and a writer marks all caches before it commits.

The rows of `World.replicated` form such a table while the catalog's row exists. Each DDL statement switches that.
"""

from tests.property.commit_model.leader import Leader
from tests.property.commit_model.shard import RefusedError, newest

MARK, KEY_LOCK = "mark", "key lock"
WAITS_MAX = 100


class Cache:
    """The cached rows of one incarnation, and the table locks that it has granted for them."""

    def __init__(self, process):
        self.process, self.incarnation = process, process.incarnation
        self.world, self.broken = process.world, process.broken
        self.rows = {}
        self.since = None  # the timestamp of this generation's first fill
        self.generation = 0
        self.granted = set()  # (transaction, MARK or KEY_LOCK)
        self.released = set()  # a request of these transactions is late

    def holders(self, kind):
        """The locks of a process go as soon as it is dead, although it may still commit what it has prewritten."""
        return {txn for txn, its in self.granted if its == kind and txn.incarnation not in self.world.dead}

    def empty(self):
        self.rows, self.since = {}, None
        self.generation += 1

    def read(self, key, at):
        """C4: the row as of a timestamp, or its newest version. None means that the leader has to be called."""
        if key not in self.rows:
            if not self.holders(MARK) or self.broken("fills start under a mark"):
                self.world.spawn(self.fill(key, self.generation, at))
            return None
        if self.incarnation in self.world.dead and not self.broken("caches are read without a lease"):
            return None
        is_older = at is not None and at < self.since and not self.broken("caches serve older snapshots")
        return None if is_older else self.rows[key]

    def fill(self, key, generation, snapshot):
        """C3: read at a new timestamp, and keep the row unless a mark has come meanwhile."""
        process, incarnation = self.process, self.incarnation
        is_reused = snapshot is not None and self.broken("fills use their reader's snapshot")
        at = snapshot if is_reused else (yield from process.allocate(incarnation))
        if self.broken("fills ignore pending commits"):
            versions = {key: newest(self.world.where[key].rows[key], at)}
        else:
            _, versions = yield from process.ask(incarnation, key, Leader.read, None, (key,), at)
        if generation == self.generation or self.broken("fills outlive their generation"):
            self.rows |= versions
            self.since = at if self.since is None else self.since

    def check(self, txn, key):
        """C5: whether a foreign key may rely on the cached row. The transaction then holds the key lock."""
        if key in txn.writes and not self.broken("checks ignore their own writes"):
            return False
        version, removers = self.read(key, None), self.holders(KEY_LOCK) - {txn}
        if removers and not txn.has_checked and not self.broken("checks ignore the key lock"):
            return False
        exists = version is not None and version.exists
        txn.has_checked |= exists and not self.broken("checks take no key lock")
        return exists


# ---- what every process is told ------------------------------------------------------------------


def mark(process, txn):
    """C2: the rows go in the step that grants the mark."""
    cache = process.cache
    if txn not in cache.released:
        cache.granted.add((txn, MARK))
        if not process.broken("marks keep the cached rows"):
            cache.empty()
    yield 0


def lock_keys(process, txn):
    """C6: new checks call the leader, and the answer waits for the transactions that have checked against the cache."""
    if txn not in process.cache.released:
        process.cache.granted.add((txn, KEY_LOCK))
    for _ in range(WAITS_MAX):
        if not any(other.has_checked and other is not txn for other in process.transactions):
            return
        yield 3
    raise RefusedError("deadlock")


def release(process, txn):
    process.cache.released.add(txn)
    process.cache.granted -= {(txn, MARK), (txn, KEY_LOCK)}
    yield 0
