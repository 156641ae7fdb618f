"""Measures the work of a statement on both servers, and says whether it is a cliff.

Every statement runs on the large data. Only one that reads many keys there also runs on the small data, and without the
indexes that were added at random.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple

from tests.plans.cliffs.cases import Data, Probe
from tests.plans.cliffs.indexes import Index
from tests.plans.compare import Answer, Server
from tests.plans.slots import Filled

KEYS_MIN = 200
"""Fewer keys are no cliff, because a planner may rightly read a small table whole."""
TIMES_MAX = 10
TIMES_AFTER_INDEX_MAX = 4
"""A statement may read this many times the keys that it read before an index was added."""
_TIMED_OUT = "ERROR 57014"
_KEPT = ("Materialize", "CTE Scan")
"""The nodes that give the same rows again and again. A loop over these is as bad as one over a table."""
_KEPT_ROWS = re.compile(r"(?:Materialize|CTE Scan).*actual time=\S+ rows=(\d+) loops=(\d+)")
_TABLE_SCANS = ("Seq Scan", "Index Scan", "Index Only Scan", "Bitmap Index Scan", "Bitmap Heap Scan", "Tid Scan")
_ROWS = ("Actual Rows", "Rows Removed by Filter", "Rows Removed by Index Recheck")
_NO_INDEXES = "; ".join(f"SET LOCAL enable_{kind}scan = {kind == 'seq'}" for kind in ("seq", "index", "bitmap"))
_OUR_COUNTER = "SELECT tup_returned FROM pg_stat_database WHERE datname = current_database()"
_THEIR_COUNTER = """SELECT coalesce(sum(pg_stat_get_xact_tuples_returned(oid)), 0) FROM pg_class
    WHERE relnamespace = current_schema()::regnamespace"""


class Reading(NamedTuple):
    """At one size: the keys that ShardForge has read, and the rows and index entries that PostgreSQL has."""

    ours: int
    theirs: int


def is_cliff(readings: Sequence[Reading]) -> bool:
    """Whether our work is far more than PostgreSQL's at the last size, or grows with the data while that does not."""
    small, large = readings[0], readings[-1]
    if large.ours < KEYS_MIN:
        return False
    only_ours_grows = large.ours > 2.5 * small.ours and large.theirs <= 1.5 * small.theirs
    return large.ours > (2 if only_ours_grows else TIMES_MAX) * large.theirs


def rows_read(node: dict[str, Any]) -> int:
    """The rows and entries that the scans of a plan have read, by PostgreSQL's EXPLAIN ANALYZE."""
    rounds = node["Actual Loops"] if node["Node Type"] in _TABLE_SCANS else 0
    if node["Node Type"] in _KEPT:
        rounds = max(node["Actual Loops"] - 1, 0)
    own = rounds * sum(node.get(name, 0) for name in _ROWS)
    return int(own) + sum(map(rows_read, node.get("Plans", ())))


def has_grown(before: int, after: int) -> bool:
    """Whether a statement reads many more keys after an index was added."""
    return after >= KEYS_MIN and after > TIMES_AFTER_INDEX_MAX * before


class Verdict(NamedTuple):
    """`outcome` is sound, cliff, misled, difference, unsupported (0A000 here) or invalid (both refuse it alike).

    The `readings` are of the large data, and before them of the small data if those were needed. Those of a statement
    that added indexes have misled are without the indexes and with them.
    """

    outcome: str
    readings: tuple[Reading, ...] = ()
    note: str = ""
    runs: int = 1
    """How many of the probe's runs it took. The last of them has this outcome."""


class _Run(NamedTuple):
    answer: Answer
    keys: int


class Judge:
    """Two servers. Each has the schemas `small` and `large`, and its extensions in `public`."""

    def __init__(self, postgres: Server, shardforge: Server) -> None:
        self.postgres, self.shardforge = postgres, shardforge
        self._data = Data((), ())
        self._refusal: Verdict | None = None
        self._has_small = False
        self.indexes: tuple[Index, ...] = ()
        """Those that were added to the large data."""
        # With the default cost of a random page, PostgreSQL would read tables of these sizes whole.
        postgres.run("SET timezone = 'UTC'; SET random_page_cost = 1.1; SET max_parallel_workers_per_gather = 0")
        shardforge.run("SET timezone = 'UTC'; SET shardforge.columnar = off")

    def load(self, data: Data) -> Verdict | None:
        """Replace the tables, unless they are those of `data`. Returns a verdict if ShardForge refuses them."""
        if data != self._data:
            self._data, self._has_small, self.indexes = data, False, ()
            self._refusal = self._create("large", data.large)
        return self._refusal

    def add(self, indexes: tuple[Index, ...]) -> None:
        """Replace the added indexes. They are committed, because the counters leave out a transaction's own."""
        if indexes != self.indexes:
            statements = [*(one.dropping for one in self.indexes), *(one.creating for one in indexes)]
            statements += [f"ANALYZE {table}" for table in sorted({one.table for one in indexes})]
            for statement in statements:
                self.postgres.run(statement)
                self.shardforge.run(statement)
            self.indexes = indexes

    def verdict(self, probe: Probe) -> Verdict:
        """Run a statement with each set of its values. The first run that is not sound decides."""
        verdict = Verdict("sound")
        pairs = zip(_run(self.postgres, probe, _THEIR_COUNTER), _run(self.shardforge, probe), strict=True)
        for place, (theirs, ours) in enumerate(pairs):
            verdict = self._of_last_run(probe.first(place + 1), theirs, ours)
            if verdict.outcome != "sound":
                return verdict._replace(runs=place + 1)
        return verdict

    def misleading(self, probe: Probe) -> list[Index]:
        """The added indexes that suffice to make the last run read many more keys."""
        before, needed = self._ours(self._with_only(probe, ())), list(self.indexes)
        for index in self.indexes:
            rest = [other for other in needed if other != index]
            if rest and has_grown(before, self._ours(self._with_only(probe, rest))):
                needed = rest
        return needed

    def plans(self, probe: Probe) -> Iterator[str]:
        """The lines of both servers' EXPLAIN ANALYZE of the last run."""
        for name, server in (("PostgreSQL", self.postgres), ("ShardForge", self.shardforge)):
            yield from (f"{name}:", *_plan(server, probe, "large", "ANALYZE"))

    def _create(self, size: str, statements: Sequence[str]) -> Verdict | None:
        start = f"DROP SCHEMA IF EXISTS {size} CASCADE; CREATE SCHEMA {size}; SET search_path = {size}, public"
        for statement in (start, *statements, "SET search_path = large, public"):
            self.postgres.run(statement)
            if (answer := self.shardforge.answer(Filled(statement), ordered=True)).status.startswith("ERROR"):
                outcome = "unsupported" if answer.status == "ERROR 0A000" else "difference"
                return Verdict(outcome, note=f"{self.shardforge.messages[Filled(statement)]}: {statement[:200]}")
        return None

    def _of_last_run(self, probe: Probe, theirs: _Run, ours: _Run) -> Verdict:
        wanted, found = theirs.answer, ours.answer
        if found.status == _TIMED_OUT != wanted.status:
            return Verdict("cliff", note="ShardForge runs into the statement timeout.")
        if wanted != found:  # PostgreSQL 15's GiST misses some multiranges that `<@` should find
            wanted = _run(self.postgres, probe.after(_NO_INDEXES), _THEIR_COUNTER)[-1].answer
        if wanted != found or found.status.startswith("ERROR"):
            return self._unanswered(probe.runs[-1], wanted, found)
        if ours.keys < KEYS_MIN:
            return Verdict("sound", (Reading(ours.keys, theirs.keys),))
        large = Reading(self._ours(probe, counted=ours.keys), self._theirs(probe, counted=theirs.keys))
        if self.indexes and has_grown(before := self._ours(plain := self._with_only(probe, ())), large.ours):
            without = Reading(before, self._theirs(plain))
            if not has_grown(without.theirs, large.theirs):  # or else the statistics mislead any planner
                return Verdict("misled", (without, large))
        readings = (large,) if is_cliff([large]) or large.ours <= 2 * large.theirs else (self._small(probe), large)
        return Verdict("cliff" if is_cliff(readings) else "sound", readings)

    def _with_only(self, probe: Probe, kept: Sequence[Index]) -> Probe:
        return probe.after(*(one.dropping for one in self.indexes if one not in kept))

    def _small(self, probe: Probe) -> Reading:
        if not self._has_small:
            self._has_small, refusal = True, self._create("small", self._data.small)
            assert refusal is None, "it has accepted the same tables with more rows"
        return Reading(self._ours(probe, "small"), self._theirs(probe, "small"))

    def _unanswered(self, query: Filled, wanted: Answer, found: Answer) -> Verdict:
        failing = self.shardforge if found.status.startswith("ERROR") else self.postgres
        message = failing.messages.get(query, "")
        if wanted == found or found.status == "ERROR 0A000":
            return Verdict("invalid" if wanted == found else "unsupported", note=message)
        only = [sorted(set(one.rows) - set(other.rows))[:3] for one, other in ((wanted, found), (found, wanted))]
        sides = f"PostgreSQL {wanted.status} {only[0]}, ShardForge {found.status} {only[1]}"
        return Verdict("difference", note=f"{sides} {message}")

    def _ours(self, probe: Probe, size: str = "large", counted: int | None = None) -> int:
        """The keys of the last run. The statement itself is counted, so that its cached plan or fast path is.

        Only EXPLAIN ANALYZE shows the rows that are kept and read again. It is asked unless there are few to keep.
        """
        server = self.shardforge
        keys = _run(server, probe, size=size)[-1].keys if counted is None else counted
        if keys > KEYS_MIN and any(node in line for line in _plan(server, probe, size, "COSTS") for node in _KEPT):
            kept = _KEPT_ROWS.findall("\n".join(_plan(server, probe, size, "ANALYZE")))
            keys += sum(int(rows) * (int(loops) - 1) for rows, loops in kept)
        return keys

    def _theirs(self, probe: Probe, size: str = "large", counted: int | None = None) -> int:
        """EXPLAIN shows nothing of a function's body, and rounds the rows of each loop. The counters make up for it."""
        if counted is None:
            counted = _run(self.postgres, probe, _THEIR_COUNTER, size)[-1].keys
        plans = _plan(self.postgres, probe, size, "ANALYZE, FORMAT JSON")
        return max([counted, *(rows_read(json.loads(plan)[0]["Plan"]) for plan in plans)])


def _run(server: Server, probe: Probe, counter: str = _OUR_COUNTER, size: str = "large") -> list[_Run]:
    """All runs of a probe. They have one transaction, because the next would have other views and so another plan."""
    runs = []
    with _transaction(server, probe, size):
        server.run("SAVEPOINT run")
        before = server.number(counter)
        for query in probe.runs:
            answer = server.answer(query, ordered=probe.ordered)
            server.run("ROLLBACK TO run")
            after = server.number(counter)
            runs.append(_Run(answer if probe.is_determined else Answer(answer.status), after - before))
            before = after
    return runs


def _plan(server: Server, probe: Probe, size: str, options: str) -> list[str]:
    query = probe.runs[-1]
    with _transaction(server, probe, size):
        lines = server.answer(query._replace(text=f"EXPLAIN ({options}) {query.text}"), ordered=True).rows
    return [line.decode() for line in lines]


@contextmanager
def _transaction(server: Server, probe: Probe, size: str) -> Iterator[None]:
    start = f"BEGIN; SET LOCAL search_path = {size}, public; SET LOCAL statement_timeout = '20s'"
    server.run("; ".join([start, *probe.setup]))
    yield
    server.run("ROLLBACK")
