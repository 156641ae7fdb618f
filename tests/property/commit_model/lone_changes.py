"""A leader locks, computes and commits the lone changes of one entry together, and stores one receipt for them."""

from tests.property.commit_model.shard import ABORTED, UPDATE, Lock, Pending, Version, newest

RUNNING = "running"


class LoneChanges:
    """The lone changes of one tenure."""

    def __init__(self, leader):
        self.leader, self.shard, self.world, self.broken = leader, leader.shard, leader.world, leader.broken
        self.answers = {txn: at for receipt in self.shard.receipts.values() for txn, at in receipt.items()}
        self.floors = {}  # incarnation: the number of its newest change whose answer is forgotten
        self.names = list(self.shard.receipts) if self.broken("inherited receipts are overwritten") else []
        self.batch = {}  # the changes of the next entry, each with its row

    def answer(self, txn, key, confirmed, *, inquiry):
        """The commit timestamp, or ABORTED. Every copy of a call gets the same answer until that is confirmed."""
        for other in confirmed:
            self.confirm(other)
        if txn not in self.answers:
            late = txn.number <= self.floors.get(txn.incarnation, 0) and not self.broken("late copies commit")
            if inquiry or late or self.is_held(key):
                if self.broken("declined, and not over"):
                    return ABORTED
                self.answers[txn] = ABORTED
            elif not newest(self.shard.rows[key]).exists:
                if self.broken("no row, and not over"):
                    return ABORTED
                self.answers[txn] = ABORTED
            else:
                self.join(txn, key)
        while self.answers.get(txn) is RUNNING:
            yield 1
            self.leader.own(())
        self.leader.check_roster(txn)  # the answers of the dead are forgotten
        return self.answers.get(txn, ABORTED)

    def is_held(self, key):
        holders = [txn for txn in self.leader.holders(None, key, UPDATE) if txn not in self.batch]
        return self.leader.others(None, key) or (holders and not self.broken("lone changes ignore locks"))

    def join(self, txn, key):
        if not self.batch:
            self.world.spawn(self.commit(txn), self.world.random() * 3)
        earlier = [Version(0, other, True) for other, its in self.batch.items() if its == key]
        txn.found[key] = earlier[-1] if earlier else newest(self.shard.rows[key])
        self.batch[txn], self.answers[txn] = key, RUNNING
        self.leader.locks[key][next(iter(self.batch))] = Lock(UPDATE, 0, 0)

    def commit(self, holder):
        leader, batch, self.batch = self.leader, self.batch, {}
        keys = set(batch.values())
        if not self.broken("lone changes are not pending"):
            leader.pending |= {key: Pending(holder, leader.newest) for key in keys}
        times = {}
        for txn in batch:
            times[txn] = yield from leader.process.allocate(leader.incarnation)
        leader.own(())
        if any(txn.incarnation in leader.process.dead for txn in batch) and not self.broken("dead senders commit"):
            times = dict.fromkeys(batch, ABORTED)
        else:
            name = self.take_spent(self.names) or holder.number
            yield from leader.applied(leader.propose(lambda: self.apply(batch, times, name), keys), holder, keys)
            self.names.append(name)
        leader.release(holder, keys)
        self.answers |= times

    def apply(self, batch, times, name):
        for txn, key in batch.items():
            self.shard.write(key, Version(times[txn], txn, True))
        self.shard.receipts[name] = {} if self.broken("no receipts") else times

    def confirm(self, txn):
        """The sender has its answer, or is dead. From now on the floor stops late copies."""
        if self.answers.get(txn, RUNNING) is not RUNNING:
            del self.answers[txn]
            self.floors[txn.incarnation] = max(txn.number, self.floors.get(txn.incarnation, 0))

    def take_spent(self, names):
        """A receipt that nobody needs. The next one of this tenure may take its place, which spares a deletion."""
        enough = any if self.broken("one sender confirms for all") else all
        for name in names:
            if enough(txn not in self.answers for txn in self.shard.receipts[name]):
                self.names = [other for other in self.names if other != name]
                return name
        return None

    def sweep(self):
        """Ask the senders which answers they still wait for, and remove the spent receipts."""
        yield from self.leader.serving(None, ())
        yield from self.leader.process.allocate(self.leader.incarnation)
        for txn in list(self.answers):
            silent = txn.process.incarnation != txn.incarnation or self.world.loses()
            dead = txn.incarnation in self.leader.process.dead and not self.broken("receipts of the dead stay")
            if dead or (self.broken("silence confirms") if silent else txn not in txn.process.transactions):
                self.confirm(txn)
        while RUNNING not in self.answers.values() and (name := self.take_spent(self.shard.receipts)):
            yield from self.leader.log(lambda name=name: self.shard.receipts.pop(name, None))
