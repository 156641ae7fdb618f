"""A theme and a seed name one schedule. A theme has few kinds of statements and faults, so that these meet often."""

from itertools import product
from typing import NamedTuple

from tests.property.commit_model.judge import violations
from tests.property.commit_model.shard import CATALOG, CHILD, CHILD2, KEYS, PARENT, UNIQUE, UPDATE, A, B
from tests.property.commit_model.transaction import LEVELS, READ_COMMITTED, SERIALIZABLE, Transaction
from tests.property.commit_model.world import World

CHANGES = ("change", A), ("change", B)
READS = ("read", A, B), ("read", B, A), ("read", A), ("read", B), ("read_stale", A, B)
COPIES = ("read_copies", A, B), ("read_copies", B, A), ("read_copies", A)
LOCKS = ("lock", A, UPDATE), ("lock", B, UPDATE), ("undo", A)
NOWAIT = ("lock_nowait", A), ("lock_nowait", B)
UNIQUES = ("insert", UNIQUE), ("delete", UNIQUE), ("read", UNIQUE, A)
REFERENCES = ("add_child", CHILD), ("add_child", CHILD2), ("drop_parent",), ("drop_parent",), ("change", PARENT)
OTHERS = ("insert", PARENT), ("delete", CHILD), ("read", CHILD, B), ("read_stale", PARENT, CHILD), ("advise",)
CACHED = ("read_cached", A), ("read_cached", A), ("read_cached", A, B), ("read_cached", B, A)
DEATHS = (World.lose_process,)
TENURES = World.change_leader, World.change_leader, World.split, World.merge
FAULTS = (*TENURES, World.change_controller, World.lose_process, World.sweep)


class Theme(NamedTuple):
    """A schedule picks from each field. `blocks`, `lone` and `ddl` are numbers of transactions."""

    steps: tuple
    faults: tuple = TENURES
    losses: tuple = (0, 0, 0.03, 0.15, 0.4)
    blocks: tuple = (2, 3, 4, 6, 8)
    lone: tuple = (0,)
    ddl: tuple = (0,)
    replicated: tuple = ()
    """The rows of a replicated table."""


THEMES = {
    "all": Theme(
        3 * CHANGES + READS + COPIES + LOCKS + NOWAIT + UNIQUES + REFERENCES + OTHERS,
        FAULTS,
        lone=(0, 3),
        ddl=(0, 1, 2),
    ),
    "reads": Theme(3 * CHANGES + READS),
    "copies": Theme(CHANGES + COPIES, (*TENURES, World.change_controller), blocks=(4, 8, 12), lone=(0, 4)),
    "mirrors": Theme((("insert", UNIQUE), ("delete", UNIQUE), ("read_copies", UNIQUE, A), *CHANGES), blocks=(8, 12)),
    "loads": Theme(
        (*COPIES, ("change", A), ("load", UNIQUE), ("load", CHILD)), (*TENURES, World.change_controller), blocks=(4, 8)
    ),
    "locks": Theme(2 * CHANGES + LOCKS),
    "late locks": Theme((*CHANGES, ("change", A), ("undo", A)), losses=(0.4,), blocks=(3, 4)),
    "late reads": Theme((*CHANGES, *CHANGES, ("read_stale", A, B), ("read", A, B)), (World.sweep,), (0.4,), (6, 8)),
    "appends": Theme((("append", UNIQUE), ("append", CHILD), ("change", A))),
    "proposals": Theme((("propose", UNIQUE), ("delete", UNIQUE), ("change", UNIQUE), ("change", A))),
    "nowait": Theme(CHANGES + NOWAIT),
    "references": Theme(REFERENCES),
    "lone": Theme(CHANGES + UNIQUES, (*TENURES, World.sweep), blocks=(0, 2), lone=(4, 10)),
    "receipts": Theme((), (World.split, World.merge, World.sweep), blocks=(0,), lone=(20,)),
    "ddl": Theme(CHANGES, DEATHS, blocks=(0, 3), lone=(0, 4), ddl=(1, 2)),
    "advisory": Theme((("advise",),), (World.change_controller, World.lose_process)),
    "replicated": Theme(
        CHANGES + 2 * CACHED + REFERENCES + UNIQUES + (("read_cached", UNIQUE, PARENT), ("insert", PARENT)),
        FAULTS,
        blocks=(6, 12),
        lone=(0, 2),
        ddl=(0, 0, 2),
        replicated=(A, PARENT, UNIQUE),
    ),
    "caches": Theme(CHANGES + 2 * CACHED, blocks=(6, 12), lone=(0, 2), replicated=(A,)),
    "lost caches": Theme(CHANGES + 3 * CACHED, DEATHS, blocks=(8, 16), replicated=(A,)),
    "cached layouts": Theme((("change", A), *CACHED), DEATHS, (0, 0.03), (8, 16), ddl=(2, 3), replicated=(A,)),
    "cached references": Theme(REFERENCES, (*TENURES, *DEATHS), replicated=(PARENT,)),
}


def run(theme, seed, mutant=None):
    """Run one schedule, and say what is wrong with it, if anything."""
    world = World(seed, THEMES[theme].losses, THEMES[theme].replicated, mutant)
    _populate(world, THEMES[theme])
    if not world.run():
        return "stuck"
    if not _recovers(world):
        return "stuck afterwards"
    return world.wrong or next(violations(world), None)


def _populate(world, theme):
    pick = world.pick
    level, length = pick((*LEVELS, READ_COMMITTED, SERIALIZABLE, None)), pick((10, 40, 100))
    blocks = [[pick(theme.steps) for _ in range(pick((1, 2, 3, 4)))] for _ in range(pick(theme.blocks))]
    lone = [("change_alone", pick((A, PARENT, B, UNIQUE))) for _ in range(pick(theme.lone))]
    world.transactions += [Transaction(world, level or pick(LEVELS), steps) for steps in blocks]
    world.transactions += [
        Transaction(world, READ_COMMITTED, [step]) for step in lone + [("define",)] * pick(theme.ddl)
    ]
    for process, key in product(world.processes, theme.replicated):
        process.cache.read(key, None)  # it starts a fill, so that the first writer has something to invalidate
    for txn in world.transactions:
        world.spawn(txn.run(), world.random() * length)
    for _ in range(pick((0, 1, 2, 4, 8))):
        world.spawn(pick(theme.faults)(world), world.random() * length * 1.5)


def _recovers(world):
    """Whatever the faults have left must not keep others from their work."""
    world.stalls = world.loss = world.think = 0
    last = [Transaction(world, READ_COMMITTED, [("advise",), ("define",)])]
    for key in KEYS[:CATALOG]:
        leader = world.where[key].leader
        if leader.others(None, key) or leader.locks[key]:
            last.append(Transaction(world, READ_COMMITTED, [("lock", key, UPDATE)]))
    world.transactions += last
    for task in (world.sweep(), *(txn.run() for txn in last)):
        world.spawn(task)
    return world.run() and all(txn.state == "committed" for txn in last)
