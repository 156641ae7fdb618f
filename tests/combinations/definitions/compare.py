"""Store definitions, run later DDL, and use them in another user's settings, on ShardForge and on PostgreSQL.

    python -m tests.combinations.definitions.compare --count 20000
    python -m tests.combinations.definitions.compare --count 800 --kinds view policy --subjects labels
    python -m tests.combinations.definitions.compare --first 1234 --count 1

A seed names one definition and one future of it, given the same --kinds and --subjects. Twenty seeds in a row share the
definition, and 800 share a world with one subject. A definition meets its first four futures alone, so that it alone
decides whether a DROP is refused. The world's definitions meet the other futures together, which is cheaper.
The last future is committed, dumped and restored. The others are rolled back.

Compared are rows, counts, SQLSTATEs, printed definitions, and the entries of the dumps.
What differs even before any DDL is reported once, as "at once".
"""

from __future__ import annotations

import argparse
import os
import re
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from itertools import groupby
from pathlib import Path

from psycopg.conninfo import make_conninfo

from tests.combinations.compare import Server, main
from tests.combinations.definitions.kinds import KINDS
from tests.combinations.definitions.known import known_as
from tests.combinations.definitions.report import Difference, report
from tests.combinations.definitions.subjects import SUBJECTS
from tests.combinations.definitions.worlds import FUTURES, MIGRATOR, PRESENT, Definition, Future, World

FUTURES_ALONE = 4
SEEDS_PER_WORLD = 800
DUMP = ("pg_dump", "--rows-per-insert=100", "--no-owner")
DUMP_SECONDS_MAX = 600
_SAME_SERVER = "\n".join(f"\\setenv PG{name} :{name}" for name in ("HOST", "PORT", "USER"))


def ask(server: Server, sql: str, ending: str = "") -> str:
    (answer,) = server.answers([sql], ending)
    return " ".join([answer.status, *answer.rows, server.message]).strip()


def failed(answer: str) -> bool:
    return answer.startswith("ERROR")


def _essence(answer: str) -> str:
    """Neither an error's words count, nor the oid that is printed for a dropped object."""
    return answer[: len("ERROR 00000")] if failed(answer) else re.sub(r"\b\d{5,}\b", "oid", answer)


def _dump(dsn: str) -> tuple[str, dict[str, str]]:
    """How pg_dump has ended, and its entries by their titles."""
    environment = os.environ | {"PGTZ": "UTC"}
    done = subprocess.run([*DUMP, dsn], capture_output=True, text=True, env=environment, timeout=DUMP_SECONDS_MAX)
    parts = ["settings", *re.split(r"(?m)^-- (?:Data for )?Name: (.*); Owner: .*$", done.stdout)]
    entries: dict[str, str] = {}
    for title, text in zip(parts[::2], parts[1::2], strict=True):
        lines = [line for line in text.splitlines() if line and not line.startswith(("--", "\\", "SET default_table"))]
        if "TABLE DATA" in title and lines[1:]:
            lines[1:] = [",\n".join(sorted(row.rstrip(",;") for row in lines[1:]))]
        entries[title] = entries.get(title, "") + "\n".join(lines)
    return f"ERROR {done.stderr}" if done.returncode else "dumped", entries


class Pair:
    """A database of PostgreSQL, and one of ShardForge."""

    def __init__(self, dsns: Sequence[str], stack: ExitStack) -> None:
        self.dsns = dsns
        self.servers = [stack.enter_context(closing(Server(dsn))) for dsn in dsns]
        self.run("RESET enable_indexscan")  # for PostgreSQL's catalog

    def run(self, *statements: str) -> None:
        for server in self.servers:
            server.run(statements)

    def ask(self, sql: str, ending: str = "") -> list[str]:
        return [ask(server, sql, ending) for server in self.servers]

    def attempt(self, sql: str) -> list[str]:
        """Run a statement inside a transaction. If it fails on either server, it is undone on both."""
        answers = self.ask(f"SAVEPOINT attempt; {sql}")
        if any(map(failed, answers)):
            self.run("ROLLBACK TO attempt")
        return answers

    @contextmanager
    def rolled_back(self) -> Iterator[None]:
        self.run("BEGIN")
        yield
        self.run("ROLLBACK")

    @contextmanager
    def database(self, name: str, *setup: str) -> Iterator[Pair]:
        """A new database on both servers. The names differ, so one server can be compared with itself."""
        names = [f"{name}_theirs", f"{name}_ours"]
        for server, own in zip(self.servers, names, strict=True):
            server.run([f"DROP DATABASE IF EXISTS {own} WITH (FORCE)"])
            server.run([f"CREATE DATABASE {own}"])
        with ExitStack() as stack:
            pair = Pair([make_conninfo(dsn, dbname=own) for dsn, own in zip(self.dsns, names, strict=True)], stack)
            pair.run(*setup)
            yield pair


class Trial:
    """The comparison of some seeds of one world."""

    def __init__(self, world: World, seeds: Sequence[int], counts: Counter[str]) -> None:
        self._world, self._seeds, self._counts = world, seeds, counts
        self._reported: set[tuple[Definition, str]] = set()
        """Uses and printings that differ already, so that later steps would only repeat them."""
        self._meanings: dict[str, str] = {}
        """PostgreSQL's last answer to each use, before any restore."""
        self.differences: list[Difference] = []

    def run(self, servers: Pair, kinds: Sequence[str], *, dumps: bool) -> None:
        setup = self._world.setup()
        with servers.database("alone", *setup) as alone, servers.database("together", *setup) as together:
            firsts = dict.fromkeys(seed - seed % FUTURES for seed in self._seeds)
            definitions = [one for seed in firsts if (one := self._alone(alone, seed, kinds))]
            for one in definitions:
                together.run(one.made)
            for number in range(FUTURES_ALONE, FUTURES):
                if chosen := [one for one in definitions if one.first_seed + number in self._seeds]:
                    future = self._world.future(self._seeds[0] // SEEDS_PER_WORLD, number)
                    reached = self._together(together, alone, chosen, future)
                    if dumps and number == FUTURES - 1 and reached == chosen:
                        self._restore(servers, together, chosen, future)
                    elif dumps and number == FUTURES - 1:
                        self._counts["dumps left out after different DDL"] += 1

    def _agree(
        self, aspect: str, answers: Sequence[str], definitions: Sequence[Definition], future: Future, *last: str
    ) -> bool:
        """Whether two answers agree. If not, the difference is noted with the statements that lead to it."""
        theirs, ours = answers
        if _essence(theirs) == _essence(ours):
            return True
        script = [*self._world.setup(), *(one.made for one in definitions)]
        if future is not PRESENT:
            script += [MIGRATOR] if future.number == FUTURES - 1 else ["BEGIN", MIGRATOR]
        for place, text in enumerate(future.statements):
            script += dict.fromkeys(one.spelled(text, future.statements[:place]) for one in definitions)
        kind, seed = "several" if definitions[1:] else definitions[0].kind, definitions[0].first_seed + future.number
        self.differences.append(Difference(aspect, kind, self._world.name, seed, [*script, *last], theirs, ours))
        return False

    def _define(self, pair: Pair, seed: int, kinds: Sequence[str]) -> Definition | None:
        """Make the first candidate that PostgreSQL accepts. Only the first of its refusals is compared."""
        pair.run("SAVEPOINT empty")
        for number, one in enumerate(self._world.candidates(seed, kinds)):
            if number and failed(ask(pair.servers[0], one.made, "ROLLBACK TO empty")):
                continue
            answers = pair.attempt(one.made)
            agreed = self._agree("refusal" if failed(answers[0]) else "creation", answers, [one], PRESENT)
            if not failed(answers[0]):
                return one if agreed else None
        return None

    def _alone(self, pair: Pair, seed: int, kinds: Sequence[str]) -> Definition | None:
        with pair.rolled_back():
            if one := self._define(pair, seed, kinds):
                self._counts["definitions"] += 1
                pair.run("SAVEPOINT defined")
                self._observe(pair, [one], PRESENT, " at once")
                for number in range(FUTURES_ALONE):
                    if seed + number in self._seeds:
                        future = self._world.future(seed, number, one)
                        pair.run("ROLLBACK TO defined")
                        self._counts["combinations"] += 1
                        self._observe(pair, self._migrate(pair, [one], future), future)
        return one

    def _together(self, pair: Pair, alone: Pair, definitions: list[Definition], future: Future) -> list[Definition]:
        """Let definitions meet one future. Return those whose DDL went alike on both servers."""
        self._counts["combinations"] += len(definitions)
        committed = future.number == FUTURES - 1
        if committed:
            with pair.rolled_back():  # this leaves plans behind, which the DDL must outdate
                self._observe(pair, definitions, PRESENT, " at once")
            reached = self._migrate(pair, definitions, future, committed=True)
        with pair.rolled_back():
            if not committed:
                reached = self._migrate(pair, definitions, future)
            self._observe(pair, reached, future)
        if not reached and self.differences[-1].kind == "several":
            self._blame(alone, definitions, future)
        return reached

    def _blame(self, pair: Pair, definitions: Sequence[Definition], future: Future) -> None:
        """Replace the last difference by that of a single definition, if one shows it alone."""
        place = len(self.differences) - 1
        for one in definitions:
            with pair.rolled_back():
                pair.run(one.made)
                self._migrate(pair, [one], future)
            shared, *single = self.differences[place:]
            if single and _essence(single[-1].ours) == _essence(shared.ours):
                del self.differences[place]
                return

    def _migrate(
        self, pair: Pair, definitions: list[Definition], future: Future, *, committed: bool = False
    ) -> list[Definition]:
        """Run the later DDL. Return the definitions for which it went alike on both servers."""
        pair.run(MIGRATOR)
        for place, text in enumerate(future.statements):
            earlier, so_far = future.statements[:place], future._replace(statements=future.statements[: place + 1])
            affected: dict[str, list[Definition]] = {}
            for one in definitions:
                affected.setdefault(one.spelled(text, earlier), []).append(one)
            definitions = []
            for sql, some in affected.items():
                answers = pair.ask(sql) if committed else pair.attempt(sql)
                self._counts["DDL refused" if failed(answers[0]) else "DDL done"] += 1
                if self._agree("DDL", answers, some, so_far):
                    definitions += some
        return definitions

    def _observe(
        self, pair: Pair, definitions: Sequence[Definition], future: Future, when: str = "", *before: str
    ) -> None:
        """Use and print each definition, inside a transaction. `before` are the statements of a restore."""
        for aspect, session in (("use", future.session), ("print", f"{future.session}; SET LOCAL search_path = ''")):
            pair.run(session, "SAVEPOINT unused")
            for one in definitions:
                if (one, aspect) in self._reported:
                    continue
                for text in KINDS[one.kind].uses if aspect == "use" else [KINDS[one.kind].printed]:
                    sql = one.spelled(text, future.statements)
                    answers = pair.ask(sql, "ROLLBACK TO unused")
                    self._counts[f"{aspect} {_essence(answers[0]) if failed(answers[0]) else 'without error'}"] += 1
                    if not before:
                        self._meanings[sql] = answers[0]
                    elif _essence(answers[0]) != _essence(answers[1]) == _essence(self._meanings.get(sql, "")):
                        self._counts["known: only PostgreSQL's restore changes the meaning"] += 1
                        continue
                    last = [*before, session.replace(" LOCAL", ""), sql]
                    if not self._agree(aspect + when, answers, [one], future, *last):
                        if future is PRESENT or future.number == FUTURES - 1:
                            self._reported.add((one, aspect))
                        break

    def _restore(self, servers: Pair, pair: Pair, definitions: Sequence[Definition], future: Future) -> None:
        """Compare the dumps. Then each server restores its own, which may fail in PostgreSQL too."""
        dump = f"\\setenv PGDATABASE :DBNAME\n{_SAME_SERVER}\n\\! {' '.join(DUMP)}"
        restore = ["CREATE DATABASE restored", f"{dump} | psql -q restored", "\\connect restored"]
        endings, dumps = zip(*map(_dump, pair.dsns), strict=True)
        if not self._agree("dump", endings, definitions, future, dump) or failed(endings[0]):
            return
        self._counts["dumps restored"] += 1
        with servers.database("restored") as restored:
            outcomes = [
                {title: ask(server, sql) for title, sql in entries.items()}
                for server, entries in zip(restored.servers, dumps, strict=True)
            ]
            for title in dumps[0] | dumps[1]:
                owners = [one for one in definitions if re.search(rf"\b{one.name}(?!\d)", title)]
                # Sequences may skip numbers.
                if "SEQUENCE SET" not in title and not any((one, "print") in self._reported for one in owners):
                    self._agree("dump", [one.get(title, "") for one in dumps], owners or definitions, future, dump)
                if all(title in one for one in outcomes):
                    self._agree("restore", [one[title] for one in outcomes], owners or definitions, future, *restore)
            with restored.rolled_back():
                restored.run("RESET row_security", "RESET check_function_bodies")
                self._observe(restored, definitions, future, " restored", *restore)


def compare(
    postgres_dsn: str,
    shardforge_dsn: str,
    seeds: Sequence[int],
    *,
    kinds: Sequence[str] = tuple(KINDS),
    subjects: Sequence[str] = tuple(SUBJECTS),
    per_world: int = SEEDS_PER_WORLD // FUTURES,
    futures: Sequence[int] = range(FUTURES),
    dumps: bool = True,
    scripts: Path | None = None,
) -> Counter[str]:
    """Print the differences of some seeds. Both servers must be made for this: PostgreSQL's fsync is turned off."""
    counts = Counter(combinations=0)
    trials = []
    taken = [seed for seed in seeds if seed % SEEDS_PER_WORLD < per_world * FUTURES and seed % FUTURES in futures]
    try:
        with ExitStack() as stack:
            servers = Pair([postgres_dsn, shardforge_dsn], stack)
            servers.servers[0].stop_syncing()
            for number, own in groupby(taken, lambda seed: seed // SEEDS_PER_WORLD):
                trials.append(Trial(World(subjects[number % len(subjects)]), list(own), counts))
                trials[-1].run(servers, kinds, dumps=dumps)
    finally:  # an interrupted search reports too
        found = [(one, known_as(one)) for trial in trials for one in trial.differences]
        counts.update(f"known: {name}" for _, name in found if name)
        if differences := [one for one, name in found if not name]:
            report(differences, scripts or Path(tempfile.mkdtemp(prefix="definitions-")))
    counts["differences"] = len(differences)
    return counts


def _options() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(add_help=False, argument_default=argparse.SUPPRESS)
    parser.add_argument("--kinds", nargs="+", choices=KINDS, metavar="KIND", help=", ".join(KINDS))
    parser.add_argument("--subjects", nargs="+", choices=SUBJECTS, metavar="SUBJECT", help=", ".join(SUBJECTS))
    parser.add_argument("--per-world", type=int, help="only this many definitions of each world")
    parser.add_argument("--futures", nargs="+", type=int, help=f"only these futures, from 0 to {FUTURES - 1}")
    parser.add_argument("--no-dumps", dest="dumps", action="store_false", help="neither dump nor restore")
    parser.add_argument("--scripts", type=Path, help="the folder for the scripts; by default a temporary one")
    return parser


if __name__ == "__main__":
    sys.exit(main(compare, __doc__, _options()))
