"""Scenes: which session runs which statement in which order, at which level, and at which node."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import product
from random import Random
from typing import NamedTuple

from tests.interleavings.schemas import FEED_OPTIONS, SCHEMAS, Schema

SESSIONS = "ABC"
LEVELS = {"committed": "read committed", "repeatable": "repeatable read", "serializable": "serializable"}
CONTROL = {"begin": "BEGIN", "commit": "COMMIT", "rollback": "ROLLBACK", "save": "SAVEPOINT s", "undo": "ROLLBACK TO s"}
ONE_NODE = "one"
NODES = (ONE_NODE,) * 8 + ("112", "123", "211", "221", "232")
"""A single node, or the node of each session in a cluster of three, whose first node leads."""
SHAPES = (
    "A:begin A:{0} B:{1} A:{2} A:commit",
    "A:begin A:{0} B:begin B:{1} A:{2} A:commit B:commit",
    "A:begin A:{0} B:{1} A:{2} A:rollback",
    "A:begin A:save A:{0} B:begin B:{1} A:undo A:{2} A:commit B:commit",
)


class Step(NamedTuple):
    session: str
    sql: str


class Scene(NamedTuple):
    """A scene, whose text is like `plain committed 123 A:begin A:add B:delete A:commit`."""

    schema_name: str
    level: str
    nodes: str
    words: str

    @classmethod
    def parse(cls, text: str) -> Scene:
        return cls(*text.split(maxsplit=3))

    def __str__(self) -> str:
        return " ".join(self)

    @property
    def schema(self) -> Schema:
        return SCHEMAS[self.schema_name]

    @property
    def steps(self) -> list[Step]:
        statements = CONTROL | self.schema.statements
        steps = [Step(word[0], statements[word[2:]]) for word in self.words.split()]
        return [step if self._may_follow(steps[:at], step) else _without_feed(step) for at, step in enumerate(steps)]

    def _may_follow(self, before: list[Step], step: Step) -> bool:
        """Whether a feed would show what a COPY TO does. It reads neither a snapshot nor its own transaction's rows."""
        own = [sql for session, sql in before if session == step.session]
        is_in_block = own.count("BEGIN") > own.count("COMMIT") + own.count("ROLLBACK")
        return self.level == "committed" and (not is_in_block or own[-1] == "BEGIN")


def _without_feed(step: Step) -> Step:
    return Step(step.session, step.sql.removesuffix(f" {FEED_OPTIONS}"))


def scenes_of_two(seed: int, level: str = "committed") -> Iterator[Scene]:
    """Each shape with all pairs of a schema's statements, and all triples of a family. The seed chooses the nodes."""
    for schema in SCHEMAS.values():
        chance = Random(f"{seed} {schema.name}")
        pairs = product(schema.statements, repeat=2)
        triples = dict.fromkeys(one for family in schema.families for one in product(family.split(), repeat=3))
        for names, shape in [*product(pairs, [s.replace(" A:{2}", "") for s in SHAPES]), *product(triples, SHAPES)]:
            yield Scene(schema.name, level, chance.choice(NODES), shape.format(*names))


def random_scene(seed: int) -> Scene:
    """Two or three sessions at any level. A begins and B follows, and from there on their steps are shuffled."""
    chance = Random(seed)
    [schema] = chance.choices(list(SCHEMAS.values()), [len(one.families) for one in SCHEMAS.values()])
    names = list(schema.statements) if chance.random() < 0.7 else chance.choice(schema.families).split()
    left = {
        "A": _block(chance, chance.choices(names, k=chance.choice((2, 2, 3)))),
        **{session: _other(chance, names) for session in SESSIONS[1 : chance.choice((2, 3))]},
    }
    later = [session for session, turns in left.items() for _ in turns]
    later.remove("A")
    later.remove("B")
    chance.shuffle(later)
    words = [f"{session}:{name}" for session in ["A", "B", *later] for name in left[session].pop(0).split()]
    return Scene(schema.name, chance.choice(list(LEVELS)), chance.choice(NODES), " ".join(words))


def _other(chance: Random, names: list[str]) -> list[str]:
    statements = chance.choices(names, k=chance.choice((1, 1, 2)))
    return statements if chance.random() < 0.4 else _block(chance, statements)


def _block(chance: Random, turns: list[str]) -> list[str]:
    """Make a block of some statements. Nothing comes between the steps of one turn."""
    if chance.random() < 0.25:
        saved = chance.randrange(len(turns))
        turns[saved] = f"save {turns[saved]}"
        turns.insert(chance.randint(saved + 1, len(turns)), "undo")
    return [f"begin {turns[0]}", *turns[1:], "commit" if chance.random() < 0.85 else "rollback"]
