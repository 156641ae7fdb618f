"""Measures the work of a statement on both servers and at both sizes, and says whether it is a cliff."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple

from tests.plans.cliffs.cases import Data, Probe
from tests.plans.compare import Answer, Server
from tests.plans.slots import Filled

KEYS_MIN = 200
"""Fewer keys are no cliff, because a planner may rightly read a small table whole."""
TIMES_MAX = 10
_KEYS_ENOUGH = 20_000
"""A cliff of this many keys in the small data is not tried on the large, where it may take sixteen times as long."""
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


class Verdict(NamedTuple):
    """`outcome` is sound, cliff, difference, unsupported (0A000 here) or invalid (both servers refuse it alike)."""

    outcome: str
    readings: tuple[Reading, ...] = ()
    note: str = ""


class Judge:
    """Two servers. Each has the schemas `small` and `large`, and its extensions in `public`."""

    def __init__(self, postgres: Server, shardforge: Server) -> None:
        self.postgres, self.shardforge = postgres, shardforge
        self._data: Data | None = None
        self._refusal: Verdict | None = None
        # With the default cost of a random page, PostgreSQL would read tables of these sizes whole.
        postgres.run("SET timezone = 'UTC'; SET random_page_cost = 1.1; SET max_parallel_workers_per_gather = 0")
        shardforge.run("SET timezone = 'UTC'; SET shardforge.columnar = off")

    def load(self, data: Data) -> Verdict | None:
        """Replace the tables, unless they are those of `data`. Returns a verdict if ShardForge refuses them."""
        if data != self._data:
            self._data, self._refusal = data, None
            for size, statements in data._asdict().items():
                start = f"DROP SCHEMA IF EXISTS {size} CASCADE; CREATE SCHEMA {size}; SET search_path = {size}, public"
                for statement in (start, *statements):
                    self.postgres.run(statement)
                    if (answer := self.shardforge.answer(Filled(statement), ordered=True)).status.startswith("ERROR"):
                        outcome = "unsupported" if answer.status == "ERROR 0A000" else "difference"
                        self._refusal = Verdict(outcome, note=self.shardforge.messages[Filled(statement)])
                        return self._refusal
        return self._refusal

    def verdict(self, probe: Probe) -> Verdict:
        """Run a statement on the data that are loaded."""
        readings: list[Reading] = []
        for size in Data._fields:
            (wanted, theirs), (found, ours) = self._theirs(probe, size), self._ours(probe, size)
            if wanted != found:  # PostgreSQL 15's GiST misses some multiranges that `<@` should find
                wanted = self._theirs(probe._replace(setup=(*probe.setup, _NO_INDEXES)), size)[0]
            if wanted != found or found.status.startswith("ERROR"):
                return self._unanswered(probe, size, wanted, found)
            readings.append(Reading(ours, theirs))
            if ours > _KEYS_ENOUGH and is_cliff(readings):
                break
        return Verdict("cliff" if is_cliff(readings) else "sound", tuple(readings))

    def plans(self, probe: Probe, size: str) -> Iterator[str]:
        """The lines of both servers' EXPLAIN ANALYZE."""
        for name, server in (("PostgreSQL", self.postgres), ("ShardForge", self.shardforge)):
            yield from (f"{name}:", *_plan(server, probe, size))

    def _unanswered(self, probe: Probe, size: str, wanted: Answer, found: Answer) -> Verdict:
        failing = self.shardforge if found.status.startswith("ERROR") else self.postgres
        message = failing.messages.get(probe.query, "")
        if wanted == found or found.status == "ERROR 0A000":
            return Verdict("invalid" if wanted == found else "unsupported", note=message)
        only = [sorted(set(one.rows) - set(other.rows))[:3] for one, other in ((wanted, found), (found, wanted))]
        sides = f"PostgreSQL {wanted.status} {only[0]}, ShardForge {found.status} {only[1]}"
        return Verdict("difference", note=f"in the {size} data: {sides} {message}")

    def _ours(self, probe: Probe, size: str) -> tuple[Answer, int]:
        """The statement itself is counted, because EXPLAIN takes neither its cached plan nor its fast path.

        Only EXPLAIN shows the rows that are kept and read again. It is asked unless there are few to keep.
        """
        server = self.shardforge
        before = server.number(_OUR_COUNTER)
        with _transaction(server, probe, size):
            answer = server.answer(probe.query, ordered=probe.ordered)
        keys = server.number(_OUR_COUNTER) - before
        if keys > KEYS_MIN:
            kept = _KEPT_ROWS.findall("\n".join(_plan(server, probe, size)))
            keys += sum(int(rows) * (int(loops) - 1) for rows, loops in kept)
        return answer, keys

    def _theirs(self, probe: Probe, size: str) -> tuple[Answer, int]:
        """EXPLAIN shows nothing of a function's body, and rounds the rows of each loop. The counters make up for it."""
        server, query = self.postgres, probe.query
        with _transaction(server, probe, size):
            before = server.number(_THEIR_COUNTER)
            answer = server.answer(query, ordered=probe.ordered)
            if answer.status.startswith("ERROR"):
                return answer, 0
            counted = server.number(_THEIR_COUNTER) - before
        (plan,) = _plan(server, probe, size, "JSON")
        return answer, max(counted, rows_read(json.loads(plan)[0]["Plan"]))


def _plan(server: Server, probe: Probe, size: str, form: str = "TEXT") -> list[str]:
    query = probe.query._replace(text=f"EXPLAIN (ANALYZE, FORMAT {form}) {probe.query.text}")
    with _transaction(server, probe, size):
        return [line.decode() for line in server.answer(query, ordered=True).rows]


@contextmanager
def _transaction(server: Server, probe: Probe, size: str) -> Iterator[None]:
    server.run("; ".join([f"BEGIN; SET LOCAL search_path = {size}, public", *probe.setup]))
    yield
    server.run("ROLLBACK")
