"""Runs transactions that conflict on a constraint, at all isolation levels. No snapshot may violate the constraint.

There are three workloads: `queue` (a deferred UNIQUE), `families` (a foreign key) and `bookings` (exclusion
constraints). Each transaction pauses between its statements, so that others run into its locks, or a fault makes it
lose them. Clients also query for violating rows throughout the run.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from random import Random

from shardforge.sim.clients import LEVELS, Client, rows_of, succeeds
from shardforge.sql.session.session import Session

THINKING_SECONDS = 0.08
PLACES = 6
PARENTS = 3
NAMES = 5
ROOMS = 2
DAYS = 12
TIMINGS = {"bookings": "", "late_bookings": "DEFERRABLE INITIALLY DEFERRED"}


@dataclass
class Constrained:
    """The workload for one kind of constraint."""

    schema: Sequence[str]
    draw: Callable[[Random, count[int]], list[str]]
    """Generates the statements of a transaction, using fresh ids."""
    violations: Sequence[str]
    """The SQLSTATEs with which the constraint may reject those statements."""
    searches: Mapping[str, str]
    """Queries that must return no rows, keyed by the message to report for a row that they return."""
    ids: count[int] = field(default_factory=partial(count, PLACES + 1))
    wrong: list[str] = field(default_factory=list)

    async def prepare(self, session: Session) -> None:
        """Create the tables."""
        for statement in self.schema:
            await session.execute(statement)

    async def step(self, client: Client) -> None:
        """Run one transaction, or search for violations."""
        await client.attempt(self.judge if client.random.random() < 0.25 else partial(self._change, client.random))

    async def _change(self, random: Random, session: Session) -> None:
        await session.execute(f"BEGIN ISOLATION LEVEL {random.choice(LEVELS)}")
        for statement in self.draw(random, self.ids):
            if not await succeeds(session, statement, *self.violations):
                break
            await asyncio.sleep(random.uniform(0, THINKING_SECONDS))
        await succeeds(session, "COMMIT", *self.violations)

    async def judge(self, session: Session) -> list[str]:
        """Return the anomalies that readers saw, and those in the current state."""
        for message, query in self.searches.items():
            self.wrong += [message.format(*row) for row in await rows_of(session, query)]
        return self.wrong


def queue() -> Constrained:
    """Return a workload on a list with a deferrable UNIQUE position. Swaps and shifts create temporary duplicates."""

    def draw(random: Random, ids: count[int]) -> list[str]:
        first, second = random.randint(1, PLACES), random.randint(1, PLACES)
        move = "UPDATE queue SET place = {} WHERE place = {}"
        changes = (
            [move.format(second, first), move.format(first, second) + " AND id % 2 = 0"],
            [f"UPDATE queue SET place = place % {PLACES} + 1"],
            [f"DELETE FROM queue WHERE place = {first}"],
            [f"INSERT INTO queue VALUES ({next(ids)}, {first})"],
        )
        return random.choices(changes, (3, 1, 2, 2))[0]

    schema = (
        "CREATE TABLE IF NOT EXISTS queue (id int PRIMARY KEY, place int UNIQUE DEFERRABLE INITIALLY DEFERRED)",
        f"INSERT INTO queue SELECT n, n FROM generate_series(1, {PLACES}) n ON CONFLICT (id) DO NOTHING",
    )
    twice = "SELECT place, count(*) FROM queue GROUP BY place HAVING count(*) > 1"
    return Constrained(schema, draw, ["23505"], {"place {} was taken {} times": twice})


def families() -> Constrained:
    """Return a workload that inserts and deletes parents and children, under a foreign key and a unique name."""

    def draw(random: Random, ids: count[int]) -> list[str]:
        parent = random.randrange(PARENTS)
        changes = (
            f"INSERT INTO parent VALUES ({parent}) ON CONFLICT DO NOTHING",
            f"DELETE FROM parent WHERE id = {parent}",
            f"INSERT INTO child VALUES ({next(ids)}, {parent}, {random.randrange(NAMES)})",
            f"DELETE FROM child WHERE parent = {parent}",
        )
        return random.choices(changes, (1, 1, 2, 1))

    schema = (
        "CREATE TABLE IF NOT EXISTS parent (id int PRIMARY KEY)",
        "CREATE TABLE IF NOT EXISTS child (id int PRIMARY KEY, parent int REFERENCES parent, name int UNIQUE)",
    )
    searches = {
        "child {} has no parent": "SELECT id FROM child WHERE parent NOT IN (SELECT id FROM parent)",
        "name {} is there twice": "SELECT name + 0 FROM child GROUP BY 1 HAVING count(*) > 1",
    }
    return Constrained(schema, draw, ["23503", "23505"], searches)


def bookings() -> Constrained:
    """Return a workload that books rooms under immediate and deferred exclusion constraints, with savepoints."""

    def draw(random: Random, ids: count[int]) -> list[str]:
        table = random.choice(list(TIMINGS))
        changes = [_booking(table, random, next(ids)) for _ in range(random.randint(1, 2))]
        if random.random() < 0.2:
            changes[1:1] = ["SAVEPOINT s", _booking(table, random, next(ids)), "ROLLBACK TO s"]
        return changes

    columns = "id int PRIMARY KEY, room int, days int4range, EXCLUDE USING gist (room WITH =, days WITH &&)"
    tables = [f"CREATE TABLE IF NOT EXISTS {table} ({columns} {timing})" for table, timing in TIMINGS.items()]
    pairs = "SELECT a.id, b.id FROM {0} a JOIN {0} b USING (room) WHERE a.id < b.id AND a.days && b.days"
    searches = {f"the {table} {{}} and {{}} overlap": pairs.format(table) for table in TIMINGS}
    return Constrained(["CREATE EXTENSION IF NOT EXISTS btree_gist", *tables], draw, ["23P01"], searches)


def _booking(table: str, random: Random, new_id: int) -> str:
    chance, room, day = random.random(), random.randint(1, ROOMS), random.randrange(DAYS)
    days = f"int4range({day}, {day + random.randint(1, DAYS // 2)})"
    if chance < 0.35:
        return f"DELETE FROM {table} WHERE room = {room} AND days && {days}"
    if chance < 0.5:
        assignment = random.choice([f"days = {days}", f"id = {new_id}"])
        return f"UPDATE {table} SET {assignment} WHERE id = (SELECT max(id) FROM {table} WHERE room = {room})"
    clause = " ON CONFLICT DO NOTHING" if chance < 0.7 and not TIMINGS[table] else ""
    return f"INSERT INTO {table} VALUES ({new_id}, {room}, {days}){clause}"
