"""Run random queries with every plan that can be asked for, and on PostgreSQL. Print a script for each that differs.

    python -m tests.plans.compare --count 50000
    python -m tests.plans.compare --first 1234 --count 1
    python -m tests.plans.compare --locale en_US.UTF-8

A seed names one text, which is sent with three sets of values: these are three queries, and they may share a plan.
Each runs on PostgreSQL, on ShardForge, and on ShardForge with all rules and paths switched off. Some also run with a
random half of them off. Sixty seeds in a row share their schema. Changes are rolled back.

Some queries are explained too. The run fails if one kind of plan has never been seen.
"""

from __future__ import annotations

import argparse
import re
import sys
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import closing
from dataclasses import dataclass, field
from itertools import groupby
from typing import Any, NamedTuple

import psycopg
from psycopg import sql
from psycopg.conninfo import make_conninfo
from psycopg.pq import DiagnosticField

from bench.servers import postgres_folder
from shardforge.sql.plan.planner import SWITCHES
from tests.combinations.schemas import Dice
from tests.large_ways import GATEWAYS, compared
from tests.plans.kinds import KINDS, kinds_in
from tests.plans.queries import Queries
from tests.plans.schemas import ROLE, Schema
from tests.plans.slots import UNKNOWN, Filled, Slots

SEEDS_PER_SCHEMA = 60
QUERIES_PER_SEED = 3
_ROWS_SHOWN = 12
_NUMERIC = psycopg.postgres.types["numeric"].oid
_IDLE_ZEROS = re.compile(rb"\.0*$|(\.\d*[1-9])0+$")


class Answer(NamedTuple):
    """What a server says to one statement. The message of an error is not compared."""

    status: str
    rows: tuple[bytes, ...] = ()


class Trial:
    """What one seed runs: `writes` and then `queries`, in one transaction if any of them changes rows."""

    def __init__(self, schema: Schema, seed: int) -> None:
        self.schema, self.seed = schema, seed
        dice = Dice(f"query {seed}")
        slots = Slots(dice)
        made = Queries(schema, dice, slots)
        self.writes = [slots.filled(text, bound=False) for text in made.own_writes()] if dice.chance(8) else []
        text, self.ordered = made.statement()
        self.changes = " RETURNING " in text
        self.sorts_a_rollup = "ORDER BY" in text.partition("ROLLUP")[2]
        """PostgreSQL 15 skips a sort key that WHERE makes constant, though ROLLUP makes it NULL too."""
        bound = dice.chance(40)
        self.queries = [slots.filled(text, bound=bound) for _ in range(QUERIES_PER_SEED)]
        half = ",".join(name for name in sorted(SWITCHES) if dice.chance(50))
        self.switches = ["", "all", *[half] * dice.chance(25)]
        """The values of `shardforge.planner_off`."""

    def steps(self) -> list[Filled]:
        begin, rollback = Filled("BEGIN"), Filled("ROLLBACK")
        if self.changes:
            return [step for query in self.queries for step in (begin, *self.writes, query, rollback)]
        return [begin, *self.writes, *self.queries, rollback] if self.writes else self.queries


def _oid_of(type_: str) -> int:
    if type_ == UNKNOWN:
        return 0
    known = psycopg.postgres.types[type_.removesuffix("[]")]
    return known.array_oid if type_.endswith("[]") else known.oid


class Server:
    """A connection to a server of the comparison, whose schema `planned` it replaces."""

    def __init__(self, dsn: str, *, sharded: bool) -> None:
        self._connection = psycopg.connect(dsn, autocommit=True, prepare_threshold=None)
        self._sharded = sharded
        self.messages: dict[Filled, str] = {}
        """Those of the errors in the last trial."""
        if not self._connection.execute("SELECT FROM pg_roles WHERE rolname = %s", [ROLE]).rowcount:
            self.run(f"CREATE ROLE {ROLE}")
        self.run("SET search_path = planned; SET statement_timeout = '60s'; SET jit = off")
        if not sharded:
            self.run("SET synchronous_commit = off")

    def close(self) -> None:
        self._connection.close()

    def run(self, statement: str) -> None:
        """Run a statement that must not fail."""
        self._connection.execute(statement.encode())

    def rows(self, query: str) -> list[tuple[Any, ...]]:
        """The values of a query that must not fail."""
        return self._connection.execute(query.encode()).fetchall()

    def number(self, query: str) -> int:
        return int(self.rows(query)[0][0])

    def create(self, schema: Schema) -> None:
        self.run("RESET ROLE; DROP SCHEMA IF EXISTS planned CASCADE")
        self.run("CREATE SCHEMA planned; GRANT ALL ON SCHEMA planned TO PUBLIC")
        for statement in schema.definition(sharded=self._sharded):
            self.run(statement)
        self.run(f"SET ROLE {schema.role}")

    def answer(self, step: Filled, *, ordered: bool) -> Answer:
        link = self._connection.pgconn
        if step.types:
            oids = [_oid_of(name) for name in step.types]
            values = [None if value is None else value.encode() for value in step.values]
            result = link.exec_params(step.text.encode(), values, oids)
        else:
            result = link.exec_(step.text.encode())
        if state := result.error_field(DiagnosticField.SQLSTATE):
            self.messages[step] = (result.error_field(DiagnosticField.MESSAGE_PRIMARY) or b"").decode()
            return Answer(f"ERROR {state.decode()}")
        columns = []
        for column in range(result.nfields):
            cells = [result.get_value(row, column) for row in range(result.ntuples)]
            if result.ftype(column) == _NUMERIC:  # either of 1.0 and 1.00 may stand for a group
                cells = [cell and _IDLE_ZEROS.sub(rb"\1", cell) for cell in cells]
            columns.append([b"NULL" if cell is None else cell for cell in cells])
        rows = [b"|".join(row) for row in zip(*columns, strict=True)]
        return Answer((result.command_status or b"").decode(), tuple(rows if ordered else sorted(rows)))

    def answers(self, trial: Trial) -> list[Answer]:
        self.messages.clear()
        return [self.answer(step, ordered=trial.ordered and step in trial.queries) for step in trial.steps()]

    def explained(self, query: Filled) -> str:
        """The plan of a query, with what each part of it has done."""
        self.run("BEGIN")
        lines = self.answer(query._replace(text=f"EXPLAIN ANALYZE {query.text}"), ordered=True)
        self.run("ROLLBACK")
        return b"\n".join([lines.status.encode(), *lines.rows]).decode()


def script(trial: Trial, settings: str, theirs: list[Answer], ours: list[Answer], messages: dict[Filled, str]) -> str:
    """A script for psql that shows a difference in an empty database."""
    at = next(number for number, (one, other) in enumerate(zip(theirs, ours, strict=True)) if one != other)
    schema, steps = trial.schema, trial.steps()[: at + 1]
    lines = [f"-- Seed {trial.seed}", f"CREATE ROLE {ROLE};", *(f"{s};" for s in schema.definition(sharded=True))]
    lines += [f"SET ROLE {schema.role};", settings]
    lines += [step.for_psql() for step in steps]
    one, other = theirs[at], ours[at]
    same = next((n for n, (a, b) in enumerate(zip(one.rows, other.rows, strict=False)) if a != b), None)
    same = min(len(one.rows), len(other.rows)) if same is None else same
    for name, answer in (("PostgreSQL", one), ("ShardForge", other)):
        shown = b"  ".join(answer.rows[same : same + _ROWS_SHOWN]).decode()
        lines.append(f"-- {name}: {answer.status}, after {same} equal rows: {shown}")
    return "\n".join([*lines, *([f"-- {messages[steps[-1]]}"] if steps[-1] in messages else [])]) + "\n"


def _differ_by_order(trial: Trial, theirs: list[Answer], ours: list[Answer]) -> bool:
    """Whether the answers have as many rows, and the same ones unless the order chooses among them."""
    chooses = re.search("LIMIT|OFFSET|FETCH", trial.queries[0].text.partition("ROLLUP")[2]) is not None
    return all(
        one.status == other.status and (chooses or sorted(one.rows) == sorted(other.rows))
        for one, other in zip(theirs, ours, strict=True)
    )


@dataclass
class Comparison:
    """Two servers, and what they have answered so far. One seed in `explain_every` is explained."""

    postgres: Server
    shardforge: Server
    explain_every: int
    columnar: bool
    counts: Counter[str] = field(default_factory=Counter)
    kinds: Counter[str] = field(default_factory=Counter)

    def differences(self, seeds: Iterable[int]) -> Iterator[str]:
        """A script for each of the seeds, which ascend, whose answers differ."""
        for number, own in groupby(seeds, lambda seed: seed // SEEDS_PER_SCHEMA):
            schema = Schema(number)
            self.postgres.create(schema)
            self.shardforge.create(schema)
            self.counts["schemas"] += 1
            for seed in own:
                if found := self._difference(Trial(schema, seed)):
                    self.counts["differences"] += 1
                    yield found

    def _difference(self, trial: Trial) -> str | None:
        theirs = self.postgres.answers(trial)
        self.counts["texts"] += 1
        for step, answer in zip(trial.steps(), theirs, strict=True):
            if step in trial.queries:
                failed = answer.status.startswith("ERROR")
                self.counts["queries"] += 1
                self.counts[answer.status if failed else "with rows" if answer.rows else "without rows"] += 1
        # The columnar copy would answer the large queries in place of their plans, so it has a run of its own.
        for off, columnar in [(off, False) for off in trial.switches] + [("", True)] * self.columnar:
            settings = f"SET shardforge.columnar = {columnar}; SET shardforge.planner_off = '{off}';"
            self.shardforge.run(settings)
            ours = self.shardforge.answers(trial)
            if ours != theirs and not off and trial.sorts_a_rollup and _differ_by_order(trial, theirs, ours):
                self.counts["ROLLUPs in another order"] += 1
                theirs = ours  # the other plans still have to agree with it
            if ours != theirs:
                return script(trial, settings, theirs, ours, self.postgres.messages | self.shardforge.messages)
            if not (off or columnar) and trial.seed % self.explain_every == 0:
                self.counts["explained"] += 1
                self.kinds.update(kinds_in(self.shardforge.explained(trial.queries[0])))
        return None

    def unseen(self) -> list[str]:
        """The kinds of plans that no explained query had."""
        return [kind for kind in KINDS if not self.kinds[kind]]


def compare(
    postgres_dsn: str, shardforge_dsn: str, seeds: Iterable[int], explain_every: int, *, columnar: bool = False
) -> Comparison:
    """Print the differences of some seeds. With `columnar`, each query also runs with the columnar copy."""
    with (
        closing(Server(postgres_dsn, sharded=False)) as postgres,
        closing(Server(shardforge_dsn, sharded=True)) as shardforge,
    ):
        comparison = Comparison(postgres, shardforge, explain_every, columnar)
        for found in comparison.differences(seeds):
            print(found, flush=True)
        return comparison


def database_with(locale: str, dsn: str) -> str:
    """Make a database with a locale at a server; its connection string."""
    with psycopg.connect(dsn, autocommit=True) as connection:
        connection.execute(sql.SQL("CREATE DATABASE collated TEMPLATE template0 LOCALE {}").format(locale))
    return make_conninfo(dsn, dbname="collated")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--count", type=int, default=50_000, help="how many queries")
    parser.add_argument("--locale", help="that of both databases")
    parser.add_argument("--large-ways", choices=GATEWAYS, help="at this gateway of tests/large_ways.py")
    arguments = parser.parse_args()
    if postgres_folder() is None:
        parser.error("PostgreSQL's server programs are not installed")
    seeds = range(arguments.first, arguments.first - arguments.count // -QUERIES_PER_SEED)
    with compared(arguments.large_ways) as dsns:
        theirs, ours = (database_with(arguments.locale, dsn) if arguments.locale else dsn for dsn in dsns)
        done = compare(theirs, ours, seeds, explain_every=2, columnar=bool(arguments.large_ways))
    counts = done.counts
    print(f"-- {counts.pop('queries')} queries, {counts['differences']} differences")
    print("\n".join(f"--   {name}: {count}" for name, count in sorted(counts.items())))
    print("-- Explained queries with each kind of plan")
    print("\n".join(f"--   {kind}: {done.kinds[kind]}" for kind in KINDS))
    return 1 if counts["differences"] or done.unseen() else 0


if __name__ == "__main__":
    sys.exit(main())
