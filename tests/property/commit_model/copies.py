"""Rule R10: a process reads a copy on its machine, at a timestamp that it has taken before it looks at the leader."""

from dataclasses import dataclass

from tests.property.commit_model.shard import LOST, Version, newest


class Board:
    """What a leader tells of one tenure: in shared memory, or as a read index. It stands still after the tenure."""

    def __init__(self, leader):
        self.leader = leader
        self.states = [dict(leader.shard.rows)]  # the rows after each write, so an index names a state

    def post(self):
        if not self.leader.over:
            self.states.append(dict(self.leader.shard.rows))

    def notes(self):
        """The last index, and the rows that have a pending commit, each with its floor."""
        pending = [*self.leader.pending.items(), *self.leader.shard.intents.items()]
        return len(self.states) - 1, [(key, one.floor) for key, one in pending]


def read_index(leader, _txn, board):
    """A call to the leader. It waits for no commit."""
    yield 0
    leader.own(())
    return board.notes() if board is leader.board else LOST


def ingest(leader, txn, key, at):
    """A call to the leader: a version under a timestamp that others may have. No pending commit names its key."""
    yield from leader.serving(txn, (key,))
    yield from leader.log(lambda: leader.shard.write(key, Version(at, txn, True)))


class Copy:
    """A mirror of the leader or of a follower. It belongs to one tenure."""

    def __init__(self, board, leads):
        self.world, self.broken, self.board, self.leads = board.leader.world, board.leader.broken, board, leads
        self.applied = len(board.states) - 1  # by the replica, as far as the reader knows
        self.engine = self.applied  # the mirror's own state, which moves only when it catches up
        self.dropped = self.engine  # the notes' versions are kept from this state on
        self.proven, self.pending = -1, []  # the replica has all commits up to this timestamp, except for these

    def prove(self, txn, key, at):
        """Learn of the leader's state, after `at` was taken. False means that the copy is given up."""
        notes = self.look() if self.leads else (yield from txn.call(key, read_index, self.board))
        if notes is LOST:
            return False
        index, pending = notes
        yield
        if self.broken("notes before the timestamp"):
            at = self.world.now
        while self.applied < index and (self.leads or not self.broken("followers are read below their read index")):
            self.applied = index if self.leads else self.world.rng.randrange(self.applied, len(self.board.states))
            yield 1
        if at > self.proven:
            self.proven, self.pending = at, pending
        return True

    def look(self):
        """A leader's lease ends before the next tenure begins. Its process may not have noticed that yet."""
        is_leased = not self.board.leader.over or self.broken("boards count without a lease")
        return self.board.notes() if is_leased else LOST

    def read(self, key, at):
        """The row as of a timestamp that is proven, or None if only the leader knows it."""
        lacks = self.broken("boards lack pending keys") if self.leads else self.broken("read indexes lack pending keys")
        if any(its == key and floor < at for its, floor in self.pending) and not lacks:
            return None
        states = self.board.states
        if (self.applied + at) % 3 == 0:  # now and then, by the clock. The owner may be amid its last batch.
            self.engine = max(self.engine, self.applied - 1)
            self.dropped = self.applied if self.broken("mirrors drop versions that their engine lacks") else self.engine
        recent = [version for version in states[self.applied][key] if version not in states[self.dropped][key]]
        if self.broken("mirrors lose deletions"):
            recent = [version for version in recent if version.exists]
        seen = [version for version in recent if version.at <= at or self.broken("mirrors ignore timestamps")]
        return seen[-1] if seen else newest(states[self.engine][key], at)


@dataclass
class Question:
    """A process asks the controller for its last timestamp."""

    has_left: bool = False
    answer: int | None = None


class Reader:
    """The snapshots and the copies of one process."""

    def __init__(self, world):
        self.world, self.broken = world, world.broken
        self.controller = world.controller  # the one whose page it reads
        self.question = None
        self.copies = {}  # row: Copy

    def snapshot(self):
        """The last timestamp, as it is at some moment after this call. Many statements may have the same one."""
        world = self.world
        if world.random() < 0.5:  # the controller is on this machine, or was
            if self.controller == world.controller or self.broken("the last timestamp counts without a lease"):
                return world.last_of.get(self.controller, world.now)
            self.controller = world.controller
        if self.question is None or (self.question.has_left and not self.broken("a question that has left is joined")):
            self.question = Question()
            world.spawn(self.ask(self.question))
        question = self.question
        while question.answer is None:
            yield 1
        return question.answer

    def ask(self, question):
        yield
        question.has_left = True
        yield
        last = self.world.now
        yield 2
        question.answer = last
        if self.question is question:
            self.question = None

    def read(self, txn, key, at):
        """The row as of a timestamp, or None if the leader has to be called."""
        if key not in self.copies:
            shard = self.world.where[key]
            self.copies |= dict.fromkeys(shard.keys, Copy(shard.leader.board, leads=self.world.random() < 0.5))
        copy = self.copies[key]
        if at > copy.proven and not (yield from copy.prove(txn, key, at)):
            self.copies = {its: other for its, other in self.copies.items() if other is not copy}
            return None
        yield
        return copy.read(key, at)
