"""One transaction, in its client's process. Its writes stay there until COMMIT."""

from tests.property.commit_model.copies import ingest
from tests.property.commit_model.leader import Leader
from tests.property.commit_model.process import ADVISORY, Process
from tests.property.commit_model.replicated import lock_keys, mark, release
from tests.property.commit_model.shard import (
    ABORTED,
    CATALOG,
    CHILDREN,
    DELETE,
    KEY_SHARE,
    KEYS,
    LOST,
    PARENT,
    UPDATE,
    GoneError,
    RefusedError,
    Version,
    newest,
)

LEVELS = READ_COMMITTED, REPEATABLE_READ, SERIALIZABLE = "read committed", "repeatable read", "serializable"


class Transaction:
    def __init__(self, world, level, steps):
        self.world, self.broken, self.process = world, world.broken, world.pick(world.processes)
        if steps[0][0] == "change_alone" and steps[0][1] in world.replicated:  # its one call would set no mark
            steps = steps if self.broken("lone changes of replicated rows") else [("change", steps[0][1])]
        self.level, self.steps = level, steps
        self.defines, self.is_lone = ("define",) in steps, steps[0][0] == "change_alone"
        self.incarnation = self.number = self.snapshot = self.definition = self.anchor = None
        self.locks = {}  # row: Lock
        self.found = {}  # row: its newest version when it was locked
        self.writes = {}  # row: whether it exists afterwards
        self.reads = {}  # row: the first timestamp at which it was read
        self.loaded = set()  # the rows that it has written outside its commit
        self.committing = False
        self.sent = False  # a call that decides may be under way
        self.at = ABORTED
        self.advised = False  # it holds the advisory lock
        self.has_checked = False  # it holds the key lock in its own process
        self.has_told = False  # other processes may have its mark or its key lock
        # The rest is for the judge.
        self.state, self.began, self.ended, self.checked = "running", 0, 0, None
        self.seen = []  # (row, the version's writer, the read's timestamp, the last timestamp before the statement)

    def call(self, key, handler, *args):
        return self.process.call(self.incarnation, key, handler, self, *args)

    def ask(self, key, handler, *args):
        return self.process.ask(self.incarnation, key, handler, self, *args)

    def allocate(self):
        return self.process.allocate(self.incarnation)

    def is_replicated(self, key):
        return key in self.world.replicated and self.definition.exists

    def tell_all(self, handler):
        self.has_told = True
        return self.world.everywhere(self.process, handler, self)

    def each_shard(self, keys, handler, *args):
        """Call all shards that hold some of the rows, and repeat what is not answered."""
        left, where = sorted(keys), self.world.where
        while left:
            part = [key for key in left if where[key] is where[left[0]]]
            if (yield from self.call(part[0], handler, part, *args)) is LOST:
                yield 3
            else:
                left = [key for key in left if key not in part]

    def run(self):
        """The client has its answer when `state` is set. That does not wait for `finish`."""
        yield from self.process.enter(self)
        try:
            if self.level != READ_COMMITTED:
                self.snapshot = yield from self.allocate()
            for name, *args in self.steps:
                yield from getattr(self, name)(*args)
                yield from self.process.rest(self.incarnation, 0 if self.is_lone else self.world.think)
            if not self.is_lone:
                yield from self.commit()
            self.state = "committed"
        except RefusedError as refusal:
            self.state = refusal.args[0]
        except GoneError:  # the session has ended, and nobody here may say that the transaction has aborted
            self.state, self.ended = "unknown" if self.sent else "gone", self.world.now
            return
        self.ended = self.world.now
        if self.process.incarnation == self.incarnation:
            del self.process.transactions[self]
            if not self.is_lone:
                yield from self.finish()

    def finish(self):
        world = self.world
        if self.defines:
            committed = Version(self.at, self, self.writes[CATALOG]) if self.at != ABORTED else self.definition
            yield from world.everywhere(self.process, Process.install, self, committed)
        if self.has_told:
            world.spawn(self.tell_all(release))
        while self.advised:
            yield from self.process.rest(self.incarnation)
            if world.granting and not world.loses():
                world.holder, self.advised = None if world.holder is self else world.holder, False
        if self.sent and self.broken("records go at once"):
            yield from self.ask(self.anchor, Leader.forget, self.anchor)
        yield from self.each_shard({*self.locks, *self.writes}, Leader.finish, self.at)
        if self.sent:  # all shards have finished, so nobody will ask for the record
            yield from self.ask(self.anchor, Leader.forget, self.anchor)

    # ---- statements ------------------------------------------------------------------------------

    def read(self, *keys):
        yield from self.read_at(keys, self.snapshot, self.world.now if self.snapshot is None else self.began)

    def read_at(self, keys, at, began):
        where, found, left = self.world.where, {}, [key for key in keys if key not in self.writes]
        while left:
            part = [key for key in left if where[key] is where[left[0]]]
            if at is None and len(part) < len(left):
                at = yield from self.allocate()
            answer = yield from self.call(part[0], Leader.read, part, at)
            if answer is LOST:
                yield 3
                continue
            left, (place, versions) = [key for key in left if key not in part], answer
            for key, version in versions.items():
                found[key] = version.exists
                self.note_read(key, version, place, began)
        return found

    def note_read(self, key, version, place, began):
        self.seen.append((key, version.txn, place, began))
        if version.exists or not self.broken("absent rows are not checked"):
            self.reads[key] = min(place, self.reads.get(key, place))

    def read_copies(self, *keys):
        """Read on this machine. The leader is called for each row that a copy is not sure of."""
        reader, at, began = self.process.reader, self.snapshot, self.began
        if at is None:
            began = self.world.now
            at = yield from reader.snapshot()
        for key in [key for key in keys if key not in self.writes]:
            if version := (yield from reader.read(self, key, at)):
                self.note_read(key, version, at, began)
            else:
                yield from self.read_at((key,), at, began)

    def read_cached(self, *keys):
        """Read replicated rows in the cache of this process. At READ COMMITTED, one row needs no snapshot."""
        at, began = self.snapshot, self.world.now if self.snapshot is None else self.began
        if at is None and len(keys) > 1:
            at = yield from self.process.reader.snapshot()
        for key in [key for key in keys if key not in self.writes]:
            yield from self.process.rest(self.incarnation)
            if self.is_replicated(key) and (version := self.process.cache.read(key, at)):
                self.note_read(key, version, self.world.now if at is None else at, began)
                if self.broken("cached reads are not validated"):
                    self.reads.pop(key, None)
            else:
                yield from self.read_at((key,), at, began)

    def read_stale(self, *keys):
        """A follower read, at a timestamp that is closed for all these rows."""
        at = min(self.world.where[key].close() for key in keys)
        for key in keys if self.level == READ_COMMITTED else ():
            self.seen.append((key, newest(self.world.where[key].rows[key], at).txn, at, 0))
            yield

    def lock(self, key, strength, nowait=False):
        """Lock a row, and say whether it exists. Its newest version counts, and not the snapshot's."""
        held = self.locks.get(key)
        while held is None or held.strength < strength:
            new, tenure, version = yield from self.ask(key, Leader.lock, key, strength, held, nowait)
            if tenure < self.process.asked.get(key, 0) and not self.broken("late locks accepted"):
                continue  # a later leader has reclaimed the locks already, and was not told of this one
            if held is None or held.strength == KEY_SHARE:
                self.found[key] = version
            self.locks[key] = held = new
            if self.snapshot is not None and version.at > self.snapshot:
                raise RefusedError("changed since the snapshot")
        return self.writes.get(key, self.found[key].exists)

    def lock_nowait(self, key):
        """NOWAIT must not meet the lock of a commit whose client had its answer before."""
        answered = {txn for txn in self.world.transactions if txn.state == "committed" and key in txn.locks}
        try:
            yield from self.lock(key, UPDATE, nowait=True)
        except RefusedError as refusal:
            if refusal.args[0] == "not available" and answered.issuperset(refusal.args[-1]):
                self.world.wrong = "NOWAIT meets an answered commit"
            raise

    def change(self, key):
        if (yield from self.lock(key, UPDATE)):
            self.writes[key] = True

    def change_alone(self, key):
        """An UPDATE that is a transaction of its own takes one call."""
        self.number, self.sent, self.writes = next(self.world.numbers), True, {key: True}
        confirmed, self.process.answered = self.process.answered, []
        self.at = yield from self.ask(key, Leader.change, key, self.world.where[key].leader.tenure, confirmed)
        self.process.answered.append(self)
        if self.at == ABORTED:
            raise RefusedError("declined")

    def undo(self, key):
        """A change that ROLLBACK TO SAVEPOINT takes back, with its lock."""
        if key not in self.locks:
            yield from self.lock(key, UPDATE)
            yield from self.ask(key, Leader.unlock, key, self.locks.pop(key))

    def insert(self, key):
        if (yield from self.lock(key, DELETE)):
            raise RefusedError("unique")
        self.writes[key] = True

    def propose(self, key):
        """ON CONFLICT DO NOTHING. One call finds the row that stays, which then counts as read."""
        began, is_plain = self.world.now, self.level == READ_COMMITTED and key not in self.locks
        met = (yield from self.ask(key, Leader.meet, key)) if is_plain else None
        if met is not None:
            self.seen.append((key, met[1].txn, met[0], began))
        elif not (yield from self.lock(key, DELETE)):
            self.writes[key] = True

    def append(self, key):
        """A row under a new row number needs no lock, because nobody else gets that number."""
        yield
        if not any(key in txn.writes for txn in self.world.transactions):
            self.writes[key], self.found[key] = True, Version(0, None, False)

    def load(self, key):
        """A bulk load fills a key that nobody else can name, and the next statement reads it."""
        if self.level != READ_COMMITTED or any(key in txn.loaded for txn in self.world.transactions):
            return
        self.loaded.add(key)
        yield from self.ask(key, ingest, key, (yield from self.allocate()))
        if not self.broken("no timestamp follows a load"):
            yield from self.allocate()
        reader = self.process.reader
        version = yield from reader.read(self, key, (yield from reader.snapshot()))
        if version and version.txn is not self:
            self.world.wrong = "a load misses its own rows"

    def delete(self, key):
        if (yield from self.lock(key, DELETE)):
            self.writes[key] = False

    def add_child(self, key):
        is_cached = self.is_replicated(PARENT) and self.process.cache.check(self, PARENT)
        if not is_cached and not (yield from self.lock(PARENT, KEY_SHARE)):
            raise RefusedError("foreign key")
        yield from self.insert(key)

    def drop_parent(self):
        if (yield from self.lock(PARENT, DELETE)):
            early = (yield from self.allocate()) if self.broken("the search is older than the key lock") else None
            if self.is_replicated(PARENT) and not self.broken("removers take no key lock"):
                yield from self.tell_all(lock_keys)
            began, at = self.world.now, self.snapshot
            if at is None or not self.broken("children looked for in the snapshot"):
                at = early or (yield from self.allocate())
            found = yield from self.read_at(CHILDREN, at, min(began, at))
            if any(self.writes.get(key, found.get(key)) for key in CHILDREN):
                raise RefusedError("foreign key")
            self.writes[PARENT] = False

    def define(self):
        """DDL such as CREATE INDEX. Nobody uses the table while its rows are read and its definition changes."""
        was_replicated = yield from self.lock(CATALOG, UPDATE)
        yield from self.world.everywhere(self.process, Process.note, self, self.incarnation)
        began = self.world.now
        yield from self.read_at(KEYS[:CATALOG], (yield from self.allocate()), began)
        self.writes[CATALOG] = not (self.world.replicated and was_replicated)

    def advise(self):
        """Take the model's one advisory lock, which is in the controller's memory."""
        world = self.world
        while not self.advised:
            yield 2
            free = world.holder is None or world.holder.incarnation in world.dead
            if free and world.granting and self.incarnation not in world.dead:
                world.holder = self
            given, controller = world.holder is self, world.controller
            yield from self.process.rest(self.incarnation)
            self.advised = given and controller >= self.process.asked.get(ADVISORY, 0) and not world.loses()
        holders = [txn for txn in world.transactions if txn.advised and txn in txn.process.transactions]
        if sum(txn.incarnation not in world.dead for txn in holders) > 1:
            world.wrong = "two hold the same advisory lock"

    # ---- COMMIT ----------------------------------------------------------------------------------

    def commit(self):
        self.committing = True
        if not self.writes:
            self.checked = self.world.now
            if not self.broken("locks without writes not checked"):
                yield from self.each_shard(self.locks, Leader.check, self.locks, {}, None)
            return
        self.anchor = next(iter(self.writes))
        marks = any(map(self.is_replicated, self.writes)) and not self.broken("commits set no mark")
        if marks and not self.broken("marks follow the commit"):  # C1
            yield from self.tell_all(mark)
        if marks and self.broken("marks go before the outcome is known"):
            self.world.spawn(self.tell_all(release))
        try:
            while (at := (yield from self.attempt())) is LOST:
                yield 1
        except RefusedError:
            if not self.sent or self.broken("refusals are believed"):
                raise
            at = yield from self.ask(self.anchor, Leader.inquire, self.anchor, True)
        self.at = at
        if marks and self.broken("marks follow the commit"):
            yield from self.tell_all(mark)
        if at == ABORTED:
            raise RefusedError("aborted")

    def attempt(self):
        where, locks, writes, reads = self.world.where, dict(self.locks), self.writes, {}
        if self.level == SERIALIZABLE:
            reads = {key: at for key, at in self.reads.items() if key not in writes}
        if self.broken("locked rows not checked"):
            locks = {key: lock for key, lock in locks.items() if key in writes}
        if self.broken("the record moves"):
            self.anchor = self.world.pick(list(writes))
        if all(where[key] is where[self.anchor] for key in (*locks, *reads, *writes)):
            self.sent = True
            return (yield from self.call(self.anchor, Leader.one_phase_commit, self.anchor, writes, locks, reads))
        return (yield from self.two_rounds(locks, reads))

    def two_rounds(self, locks, reads):
        """Rule R1: the commit takes the largest of the timestamps that the leaders have allocated."""
        where, anchor, parts, answers = self.world.where, self.anchor, {}, {}
        for key, exists in self.writes.items():
            parts.setdefault(where[key], {})[key] = exists
        home, unwritten = where[anchor], {key: lock for key, lock in locks.items() if key not in self.writes}
        if self.broken("checks before time"):
            yield from self.each_shard({*unwritten, *reads}, Leader.check, unwritten, reads, None)
        early = (yield from self.allocate()) if self.broken("time before pending commits") else None
        for shard in self.world.rng.sample(list(parts), len(parts)):
            answers[shard] = yield from self.call(min(parts[shard]), Leader.prewrite, anchor, parts[shard], locks)
            if answers[shard] is LOST:
                return LOST
        tenure, at = answers.pop(home)
        others = [at for _, at in answers.values()]
        if others and self.broken("the anchor does not allocate"):
            at = 0
        if not self.broken("only the anchor allocates"):
            at = early or max([at, *others])
        if not self.broken("checks before time"):
            yield from self.each_shard({*unwritten, *reads}, Leader.check, unwritten, reads, at)
        self.sent = True
        return (yield from self.call(anchor, Leader.decide, anchor, at, tenure, parts[home]))
