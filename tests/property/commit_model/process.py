"""A process runs the transactions of its clients, and leads some shards."""

from tests.property.commit_model.copies import Reader
from tests.property.commit_model.leader import Leader
from tests.property.commit_model.replicated import Cache
from tests.property.commit_model.shard import CATALOG, LOST, GoneError, MovedError, RefusedError, Version

ADVISORY = "advisory"


class Process:
    def __init__(self, world):
        self.world, self.broken = world, world.broken
        self.begin()
        self.ready, world.roster[self.incarnation] = True, self

    def begin(self):
        self.incarnation = next(self.world.numbers)
        self.transactions = {}  # those whose outcome is open, in their order
        self.answered = []  # the lone changes that the next one confirms
        self.asked = {}  # row: the newest tenure that has reclaimed its locks
        self.allocated_when = self.allocated = 0
        self.dead = set()  # the incarnations that its roster lacks
        self.definition = Version(0, None, True)  # of the table
        self.notes = {}  # the DDL statements that want the table, each with its incarnation
        self.done = set()  # those that have had it
        self.reader = Reader(self.world)
        self.cache = Cache(self)
        if not self.broken("newcomers serve before they are listed"):
            self.world.roster[self.incarnation] = self

    def rest(self, incarnation, pause=None):
        """Let time pass, in which the incarnation may end."""
        yield pause
        if self.incarnation != incarnation:
            raise GoneError

    def hear_roster(self):
        if not self.broken("a dead process still heard"):
            self.dead |= self.world.dead

    def allocate(self, incarnation):
        """A new timestamp, with the roster. Only those who ask before a request is sent may share its answer."""
        asked = self.world.steps
        yield from self.rest(incarnation)
        if incarnation in self.world.dead:
            raise GoneError
        shared = self.allocated_when > asked or (self.broken("timestamps asked for earlier") and self.allocated)
        if not shared or self.world.random() < 0.5:
            self.world.now += 1
            self.allocated_when, self.allocated = self.world.steps, self.world.now
            self.hear_roster()
        at = self.allocated
        yield from self.rest(incarnation)
        return at

    def call(self, incarnation, key, handler, *args):
        """Call the leader of a row's shard. In another process that takes a message, which may be lost or late."""
        if self.incarnation != incarnation:
            raise GoneError
        world, leader = self.world, self.world.where[key].leader
        if leader.process is not self:
            yield
            if world.loses():
                if world.random() < 0.7:
                    world.spawn(self.carry_out(incarnation, leader, handler, args), world.random() * world.late)
                yield from self.rest(incarnation, 10)
                return LOST
        answer = yield from self.carry_out(incarnation, leader, handler, args)
        if leader.process is not self or self.incarnation != incarnation:
            yield from self.rest(incarnation)
        if isinstance(answer, RefusedError):
            raise answer
        return answer

    def carry_out(self, incarnation, leader, handler, args):
        if incarnation in leader.process.dead:
            return LOST
        try:
            return (yield from handler(leader, *args))
        except MovedError, GoneError:
            return LOST
        except RefusedError as refusal:
            return refusal

    def ask(self, incarnation, key, handler, *args):
        """Call until there is an answer. Every call may be repeated."""
        while (answer := (yield from self.call(incarnation, key, handler, *args))) is LOST:
            yield 3
        return answer

    # ---- coming and going ------------------------------------------------------------------------

    def end(self):
        """The process stops, or learns that it was declared dead. Its sessions and its tenures end."""
        self.incarnation, self.ready, self.transactions = 0, False, {}
        for shard in self.world.shards:
            shard.leader.over |= shard.leader.process is self

    def join(self):
        """Enter the roster, ask for the table locks in force, read the catalog, and only then serve."""
        self.end()
        self.begin()
        incarnation, roster = self.incarnation, self.world.roster
        while not self.broken("newcomers do not ask for locks"):
            yield from self.rest(incarnation, 2)
            other = self.world.pick(list(roster.values()))
            if other.ready and not self.world.loses():
                notes, granted = dict(other.notes), set(other.cache.granted)
                yield from self.rest(incarnation)
                self.notes |= {ddl: owner for ddl, owner in notes.items() if ddl not in self.done}
                if not self.broken("newcomers know no marks and key locks"):
                    self.cache.granted |= {lock for lock in granted if lock[0] not in self.cache.released}
                break
        yield from self.read_catalog()
        self.ready = True
        if self.broken("newcomers serve before they are listed"):
            yield from self.rest(incarnation, 10)
            if incarnation not in self.world.dead:
                roster[incarnation] = self

    def read_catalog(self):
        _, versions = yield from self.ask(self.incarnation, CATALOG, Leader.read, None, (CATALOG,), None)
        self.define(versions[CATALOG])

    def define(self, definition):
        if definition.at > self.definition.at or self.broken("old definitions replace new ones"):
            self.definition = definition
            if not self.broken("definitions keep the cached rows"):
                self.cache.empty()

    def enter(self, txn):
        """A transaction begins, unless a DDL statement wants the table. If that one is dead, the catalog tells."""
        while not self.ready or (self.notes and not txn.defines):
            for ddl, owner in list(self.notes.items()):
                if self.ready and owner in self.world.dead:
                    yield from self.read_catalog()
                    self.notes.pop(ddl, None)
            yield 3
        txn.incarnation, txn.began, txn.definition = self.incarnation, self.world.now, self.definition
        self.transactions[txn] = None

    # ---- what every process is told --------------------------------------------------------------

    def hear(self, incarnation, handler, args):
        if self.incarnation == incarnation:
            yield from handler(self, *args)

    def note(self, ddl, owner):
        """A DDL statement wants the table. New transactions wait, and the answer waits for the present ones."""
        if ddl not in self.done:
            self.notes[ddl] = owner
        while any(not txn.defines for txn in self.transactions) and not self.broken("DDL waits for nobody"):
            yield 2

    def install(self, ddl, definition):
        """The definition changes and the table is free, in one step."""
        if not self.broken("old table locks come back"):
            self.done.add(ddl)
        self.notes.pop(ddl, None)
        if self.broken("DDL unlocks before it publishes"):
            yield 5
        self.define(definition)

    def report(self, controller):
        """A new controller asks who holds the advisory lock. What an earlier one grants from now on is void."""
        self.asked[ADVISORY] = max(controller, self.asked.get(ADVISORY, 0))
        if self.world.controller == controller:
            self.world.holder = next((txn for txn in self.transactions if txn.advised), self.world.holder)
        yield 0
