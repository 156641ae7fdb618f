"""Time, messages and faults."""

import heapq
import random
from itertools import count, pairwise

from tests.property.commit_model.leader import Leader
from tests.property.commit_model.process import Process
from tests.property.commit_model.shard import KEYS, GoneError, MovedError, RefusedError, Shard


class World:
    def __init__(self, seed, losses, replicated, mutant):
        self.rng = random.Random(seed)
        self.random, self.mutant = self.rng.random, mutant
        self.replicated = replicated  # the rows of the table that may be replicated
        self.heap, self.steps, self.time = [], 0, 0.0
        self.now = 0  # the last timestamp that was allocated
        self.numbers = count(1)  # of incarnations, tenures, controllers and lone changes
        self.roster, self.dead = {}, set()
        self.controller, self.granting, self.holder = 0, True, None  # of the advisory lock
        self.last_of = {}  # former controller: the last timestamp in its shared memory
        self.excuse = False  # something has happened that may cost a READ COMMITTED transaction a 40001
        self.wrong = None
        self.late = self.pick((20, 60, 300))  # how late a message may come whose sender waits no more
        self.think = self.pick((0, 0, 3, 60))  # how long clients wait between their statements
        self.stalls, self.stall = self.pick((0, 0.01, 0.05, 0.15)), self.pick((40, 40, 300))  # how often, and how long
        self.loss = self.pick(losses)
        self.processes = [Process(self) for _ in range(self.pick((3, 3, 4, 5)))]
        self.where, self.transactions = {}, []
        for low, high in pairwise([0, *sorted(self.rng.sample(KEYS[1:], self.pick((0, 2, 3, 4)))), len(KEYS)]):
            shard = Shard(self, low, high)
            shard.leader = Leader(shard, self.pick(self.processes), next(self.numbers))
            shard.leader.open = True
            self.where |= dict.fromkeys(shard.keys, shard)

    @property
    def shards(self):
        return list(dict.fromkeys(self.where.values()))

    def broken(self, rule):
        return rule == self.mutant

    def pick(self, choices):
        return choices[int(self.random() * len(choices))]

    def loses(self):
        return self.loss and self.random() < self.loss

    def spawn(self, task, delay=0.0):
        self.steps += 1
        heapq.heappush(self.heap, (self.time + delay, self.steps, task))

    def run(self):
        """Run all tasks to their end. False: some never end. A task yields about how long it waits."""
        heap, chance, limit = self.heap, self.random, self.time + 100_000
        while heap:
            self.time, _, task = heapq.heappop(heap)
            if self.time > limit:
                return False
            try:
                pause = next(task)
            except StopIteration, MovedError, GoneError, RefusedError:
                self.steps += 1
                continue
            pause = chance() if pause is None else pause * (0.5 + chance())
            if self.stalls and chance() < self.stalls:
                pause += self.stall * chance()
            self.spawn(task, pause)
        return True

    def everywhere(self, sender, handler, *args):
        """Tell every process, and read the roster again until nobody is new. Repeat what is not answered."""
        incarnation, told = sender and sender.incarnation, set()
        roster = dict(self.roster) if sender and self.broken("DDL overlooks newcomers") else self.roster
        while left := [(member, process) for member, process in roster.items() if member not in told]:
            member, process = left[0]
            yield 1
            if sender and sender.incarnation != incarnation:
                raise GoneError
            if member in self.dead:
                told.add(member)
            elif self.loses():
                self.spawn(process.hear(member, handler, args), self.random() * self.late)
                if self.broken("silence taken for death"):
                    told.add(member)
            elif process.incarnation == member:
                yield from process.hear(member, handler, args)
                yield
                if process.incarnation == member:
                    told.add(member)

    # ---- tenures ---------------------------------------------------------------------------------

    def healthy(self):
        return [process for process in self.processes if process.incarnation and process.incarnation not in self.dead]

    def end_tenure(self, shard):
        """The next leader has some of the entries that no majority was known to have, and applies them first."""
        shard.leader.over = True
        del shard.log[int(self.random() * (len(shard.log) + 1)) :]
        if shard.log and not self.broken("reads before the log is applied"):
            shard.apply(shard.log[-1])

    def begin_tenure(self, shard):
        self.where |= dict.fromkeys(shard.keys, shard)
        shard.leader = Leader(shard, self.pick(self.healthy()), next(self.numbers))
        shard.leader.process.hear_roster()  # a tenure begins with an allocation
        self.spawn(shard.leader.reclaim())

    def elect(self):
        """The shards of lost processes get other leaders."""
        for shard in self.shards:
            if shard.leader.over or shard.leader.incarnation in self.dead:
                self.end_tenure(shard)
                self.begin_tenure(shard)

    # ---- faults ----------------------------------------------------------------------------------

    def change_leader(self):
        yield 0
        shard = self.pick(self.shards)
        self.end_tenure(shard)
        self.begin_tenure(shard)

    def split(self):
        """A split lies between two tenures."""
        yield 0
        shard = self.pick(self.shards)
        if len(shard.keys) > 1:
            if not self.broken("a split during commits"):
                self.end_tenure(shard)
            self.begin_tenure(shard.split(self.pick(shard.keys[1:])))
            if shard.leader.over:
                self.begin_tenure(shard)

    def merge(self):
        yield 0
        if len(self.shards) > 1:
            left, right = self.pick(list(pairwise(self.shards)))
            self.end_tenure(left)
            self.end_tenure(right)
            left.merge(right)
            self.begin_tenure(left)

    def sweep(self):
        """The leaders look for spent receipts."""
        yield 0
        for shard in self.shards:
            if shard.receipts or shard.leader.lone.answers:
                self.spawn(shard.leader.lone.sweep())

    def change_controller(self):
        """The new one grants no advisory lock before every process has said what it holds, or is dead."""
        self.last_of[self.controller] = self.now
        controller = self.controller = next(self.numbers)
        self.granting, self.holder = False, None
        if not self.broken("advisory locks before all have answered"):
            yield from self.everywhere(None, Process.report, controller)
        self.granting |= self.controller == controller

    def lose_process(self):
        """A process ends, or it lives and is declared dead. It joins again."""
        process = self.pick(self.healthy())
        incarnation = process.incarnation
        if sum(one.ready for one in self.healthy()) < 3:
            return
        self.excuse = True
        if self.random() < 0.5:
            process.end()
            yield 10
            self.elect()
            yield 30
        self.dead.add(incarnation)
        self.roster.pop(incarnation, None)
        self.elect()
        yield self.pick((5, 50))
        yield from process.join()
