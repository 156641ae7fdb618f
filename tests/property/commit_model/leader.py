"""What the leader of a shard does for transactions, and what it remembers. The next tenure begins with nothing."""

from tests.property.commit_model.copies import Board
from tests.property.commit_model.lone_changes import LoneChanges
from tests.property.commit_model.shard import (
    ABORTED,
    DELETE,
    KEY_SHARE,
    KEYS,
    LOST,
    UPDATE,
    Entry,
    GoneError,
    Intent,
    Lock,
    MovedError,
    Pending,
    RefusedError,
    is_of,
    newest,
)


class Leader:
    def __init__(self, shard, process, tenure):
        self.world, self.broken = shard.world, shard.broken
        self.shard, self.process, self.incarnation, self.tenure = shard, process, process.incarnation, tenure
        self.over = False
        self.open = False  # its first lock reclaim is done
        self.reclaiming = False
        self.lock_epoch = 0
        self.locks = {key: {} for key in KEYS}  # row: {transaction: Lock}
        self.pending = {}  # row: Pending
        self.committing = set()  # their clients may have an answer before `finish` comes here
        self.ended = set()  # whatever still arrives of these transactions is late
        self.newest = max(shard.rows[key][-1].at for key in shard.keys)  # the newest timestamp that it has met
        self.lone = LoneChanges(self)
        self.board = Board(self)

    # ---- the calls -------------------------------------------------------------------------------

    def read(self, txn, keys, at):
        """The rows as of a timestamp. With None, the newest ones, once the running commits have ended."""
        self.own(keys)
        now, self.newest = self.world.now, max(self.newest, at or 0)
        if at is None and not self.broken("newest reads do not wait"):
            yield from self.let_end(txn, keys)  # their clients may have their answers already
        place, at = (max(now, self.newest), self.newest) if at is None else (at, at)
        if not self.broken("readers ignore pending commits"):
            yield from self.let_end(txn, keys, at)
        return place, {key: newest(self.shard.rows[key], at) for key in keys}

    def lock(self, txn, key, strength, held, nowait):
        """Lock a row, and answer with its newest version. `held` is the transaction's weaker lock, which must stand."""
        for ticks in range(60):
            yield from self.serving(txn, (key,))
            if held and not self.broken("stronger locks forget the weaker"):
                self.standing(txn, {key: held})
            holders = self.holders(txn, key, strength)
            if not holders and not self.others(txn, key):
                had = self.locks[key].get(txn, Lock(0, self.lock_epoch, self.world.steps))
                lock = self.locks[key][txn] = had._replace(strength=max(strength, had.strength))
                return lock, self.tenure, newest(self.shard.rows[key])
            if nowait and holders and (not self.committing.issuperset(holders) or self.broken("NOWAIT never waits")):
                raise RefusedError("not available", holders)
            yield from self.wait(key, ticks)
        raise RefusedError("deadlock")

    def meet(self, txn, key):
        """The version of a row that a proposal meets and does not lock. None: it has to ask for the lock."""
        yield from self.serving(txn, (key,))
        version, deleters = newest(self.shard.rows[key]), self.holders(txn, key, KEY_SHARE)
        if not self.broken("proposals ignore pending commits") and (deleters or self.others(txn, key)):
            return None
        return (max(self.world.now, self.newest), version) if version.exists else None

    def unlock(self, txn, key, held):
        """Give a lock back, for ROLLBACK TO SAVEPOINT."""
        yield from self.serving(txn, (key,))
        if self.locks[key].get(txn) == held:
            del self.locks[key][txn]

    def one_phase_commit(self, txn, anchor, writes, locks, reads):
        """The whole COMMIT of a transaction that concerns only this shard."""
        yield from self.serving(txn, {*writes, *locks, *reads})
        at = None
        if (anchor, txn) not in self.shard.records:
            _, at = yield from self.prewrite(txn, anchor, writes, locks)
            try:
                locks = {} if self.broken("locks checked too early") else locks
                yield from self.check(txn, {*locks, *reads}, locks, reads, at)
            except RefusedError:
                self.drop_pending(txn, writes)
                raise
        return (yield from self.decide(txn, anchor, at, self.tenure, writes))

    def prewrite(self, txn, anchor, writes, locks):
        """The first round: pending commits, and then a timestamp. A shard without the anchor replicates intents."""
        yield from self.serving(txn, writes)
        new = {key: exists for key, exists in writes.items() if not is_of(txn, self.shard.intents.get(key))}
        self.standing(txn, {key: locks[key] for key in new if key in locks})
        self.committing.add(txn)
        for key in new:  # that of an earlier attempt keeps its floor, because its `decide` may still arrive
            if not is_of(txn, self.pending.get(key)) or self.broken("floors are renewed"):
                self.pending[key] = Pending(txn, self.newest)
        entry = None
        if anchor not in writes:
            intents = {key: Intent(txn, self.pending[key].floor, anchor, exists) for key, exists in new.items()}
            entry = self.propose(lambda: self.shard.intents.update(intents), new)
        at = yield from self.process.allocate(self.incarnation)
        if entry:
            yield from self.applied(entry, txn, new)
        if not self.broken("waiting calls of the dead go on"):
            self.check_roster(txn)
        return self.tenure, at

    def check(self, txn, keys, locks, reads, at):
        """Rule R3: once the timestamp is known, the locks still stand, and what was read has not changed."""
        yield from self.serving(txn, keys)
        self.standing(txn, {key: locks[key] for key in keys if key in locks})
        if not self.broken("only writers count as committing"):
            self.committing.add(txn)
        for key in keys:
            if key in reads and (self.others(txn, key, at) or newest(self.shard.rows[key], at).at > reads[key]):
                raise RefusedError("what was read has changed")

    def decide(self, txn, anchor, at, tenure, writes):
        """The second round: the record, with the rows of this shard. It names the tenure of the first round."""
        yield from self.serving(txn, writes)
        if (anchor, txn) in self.shard.records:
            return self.shard.records[anchor, txn]
        if self.tenure != tenure and not self.broken("any tenure decides"):
            return LOST
        pending = all(is_of(txn, self.pending.get(key) or self.shard.intents.get(key)) for key in writes)
        if not pending and not self.broken("dropped commits go on"):
            raise RefusedError("lost")
        self.newest = max(self.newest, at)
        entry = self.propose(lambda: self.shard.record(txn, anchor, at, writes), writes)
        known = yield from self.applied(entry, txn, writes)
        self.release(txn, KEYS)
        return known

    def finish(self, txn, keys, at):
        """The transaction is over here. Its intents become versions or go, and its locks are free."""
        yield from self.serving(None, keys)
        self.ended.add(txn)
        if any(txn in self.others(None, key) for key in keys):
            yield from self.log(lambda: self.shard.resolve(txn, keys, at))
        self.release(txn, keys)

    def forget(self, txn, anchor):
        yield from self.serving(None, (anchor,))
        self.ended.add(txn)
        yield from self.log(lambda: self.shard.records.pop((anchor, txn), None))

    def inquire(self, txn, anchor, abort):
        """How a transaction has ended. With `abort`, one without a record has aborted from here on."""
        yield from self.serving(None, (anchor,))
        known = self.shard.records.get((anchor, txn))
        if known is None and abort:
            if self.broken("no record of aborts"):
                return ABORTED
            known = yield from self.log(lambda: self.shard.record(txn, anchor, ABORTED, {}))
        return known

    def change(self, txn, key, tenure, confirmed):
        """A lone change. Any tenure but the one that it names only looks for its receipt."""
        yield from self.serving(txn, (key,))
        return (yield from self.lone.answer(txn, key, confirmed, inquiry=tenure != self.tenure))

    # ---- what the calls are made of --------------------------------------------------------------

    def own(self, keys):
        if self.over or any(not self.shard.low <= key < self.shard.high for key in keys):
            raise MovedError

    def serving(self, txn, keys):
        """Wait until this leader may deal with locks and commits."""
        self.own(keys)
        while not self.open:
            yield 2
            self.own(keys)
        if txn and not self.broken("waiting calls of the dead go on"):
            self.check_roster(txn)
        if txn in self.ended and not self.broken("late calls are served"):
            raise RefusedError("it is over")

    def check_roster(self, txn):
        if txn.incarnation in self.process.dead:
            raise GoneError

    def holders(self, txn, key, wanted):
        """Those whose lock of a row is in the way."""
        held = [(other, lock.strength) for other, lock in self.locks[key].items() if other is not txn]
        return [other for other, its in held if DELETE in (wanted, its) or wanted == its == UPDATE]

    def others(self, txn, key, at=None):
        """Those whose commit of a row is under way, and may end up at or before `at`."""
        found = self.pending.get(key), self.shard.intents.get(key)
        return [one.txn for one in found if one and one.txn is not txn and (at is None or one.floor < at)]

    def let_end(self, txn, keys, at=None):
        """Wait for them. Those who come later end up above `at`."""
        for key in keys:
            for other in self.others(txn, key, at):
                ticks = 0
                while other in self.others(txn, key, at):
                    yield from self.wait(key, ticks)
                    self.own(keys)
                    ticks += 1

    def drop_pending(self, txn, keys):
        """A commit that is in the log goes on there, so it stays pending."""
        for key in keys:
            if is_of(txn, self.pending.get(key)) and not self.pending[key].logged:
                del self.pending[key]

    def release(self, txn, keys):
        self.drop_pending(txn, keys)
        for key in keys:
            self.locks[key].pop(txn, None)

    def standing(self, txn, locks):
        """Rule R4: each lock that the transaction counts on is in the table, and is the very one that it was given."""
        for key, lock in locks.items():
            there = self.locks[key].get(txn)
            strong = there and there.strength >= lock.strength
            if strong and (there.number == lock.number or self.broken("locks have no number")):
                continue
            unchanged = not self.locks[key] and newest(self.shard.rows[key]) == txn.found[key]
            if not (unchanged and self.broken("lost locks taken again")) and not self.broken("lost locks not checked"):
                raise RefusedError("lost")

    def propose(self, command, keys=()):
        self.own(())
        self.shard.log.append(Entry(command))
        for key in self.pending.keys() & keys:
            self.pending[key].logged = True
        return self.shard.log[-1]

    def applied(self, entry, txn=None, keys=()):
        """Wait until an entry is applied. A leader that is replaced does not learn its fate."""
        yield
        self.own(())
        self.shard.apply(entry)
        for key in keys:
            if is_of(txn, self.pending.get(key)):
                del self.pending[key]
        return entry.result

    def log(self, command):
        return self.applied(self.propose(command))

    def wait(self, key, ticks):
        """Somebody is in the way. Ask whether that transaction has ended, and later whether it still exists."""
        if key in self.shard.intents and ticks:
            txn, _, anchor, _ = self.shard.intents[key]
            self.world.excuse |= ticks > 10
            known = yield from self.process.ask(self.incarnation, anchor, Leader.inquire, txn, anchor, ticks > 10)
            self.own((key,))
            if known is not None:
                yield from self.log(lambda: self.shard.resolve(txn, (key,), known))
                return
        elif ticks and ticks % 10 == 0:
            yield from self.reclaim()
        yield 4

    # ---- lock reclaims ---------------------------------------------------------------------------

    def present(self):
        found = {txn for table in self.locks.values() for txn in table} | {one.txn for one in self.pending.values()}
        return {txn for txn in found if not txn.is_lone}

    def reclaim(self):
        """Ask every process for its transactions and locks. A new leader fills its table, and an old one cleans it."""
        if self.reclaiming:
            return
        self.reclaiming = True
        before, asked, heard = self.present(), dict(self.world.roster), {}
        for incarnation, process in asked.items():
            self.world.spawn(self.hear(incarnation, process, heard))
        for _ in range(20 if self.open else 5):  # a leader that serves already is in no hurry
            yield 3
            if len(heard) == len(asked):
                break
        claims = {txn: claim for answer in heard.values() for txn, claim in answer.items()}
        missed, epoch = asked.keys() - heard.keys(), self.world.steps
        if missed or not self.open:
            self.world.excuse |= bool(missed)
            yield from self.log(lambda: self.shard.miss(missed, epoch))
        self.reclaiming, self.lock_epoch = False, epoch
        for txn in self.present():
            if txn.incarnation in missed or (txn in before and txn not in claims):
                self.release(txn, KEYS)
        if not self.open:
            self.accept(claims)
            self.open = True

    def hear(self, incarnation, process, heard):
        yield
        if process.incarnation == incarnation and (process is self.process or not self.world.loses()):
            for key in () if self.open else self.shard.keys:
                process.asked[key] = max(self.tenure, process.asked.get(key, 0))
            claims = {txn: (dict(txn.locks), txn.committing) for txn in process.transactions}
            yield
            heard[incarnation] = claims

    def accept(self, claims):
        for txn, (locks, committing) in claims.items():
            if committing and not self.broken("reclaims forget who is committing"):
                self.committing.add(txn)
            for key, lock in locks.items():
                if lock.epoch >= self.shard.missed.get(txn.incarnation, 0) or self.broken("older locks accepted"):
                    self.locks[key][txn] = lock
