"""The search for cliffs tells them from good plans. `make soak SOAK=cliffs` runs it."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing

import pytest

from bench.servers import start_postgres
from tests.e2e.servers import ServerProcess
from tests.paths import ROOT
from tests.plans.cliffs.cases import Case, Data, Parts, Probe
from tests.plans.cliffs.judge import Judge, Reading, is_cliff
from tests.plans.cliffs.search import FEEDS, Search
from tests.plans.compare import Server
from tests.plans.slots import Filled

needs_postgres = pytest.mark.needs("initdb")
DATA = Data(
    *(
        (
            "CREATE TABLE t (id int PRIMARY KEY, a int, b int) WITH (fillfactor = 10)",
            f"INSERT INTO t SELECT g, g / 2, g FROM generate_series(1, {rows}) g",
            "CREATE INDEX ON t (a); ANALYZE t",
        )
        for rows in (100, 400)
    )
)
BY_INDEX = Filled("SELECT id FROM t WHERE a = $1", ("int4",), ("7",))
TOTAL = "CREATE FUNCTION total() RETURNS int8 LANGUAGE sql RETURN (SELECT sum(b) FROM t)"


@pytest.fixture
def judge(fresh: ServerProcess) -> Iterator[Judge]:
    fresh.start()
    with (
        start_postgres("fsync=off") as postgres,
        closing(Server(postgres.dsn, sharded=False)) as theirs,
        closing(Server(fresh.dsn, sharded=True)) as ours,
    ):
        yield Judge(theirs, ours)


@pytest.mark.parametrize(
    ("ours", "theirs", "wanted"),
    [
        ((500, 2000), (5, 5), True),
        ((500, 2000), (300, 300), True),
        ((900, 900), (50, 50), True),
        ((500, 2000), (250, 1000), False),
        ((500, 2000), (1500, 1500), False),
        ((400, 400), (50, 50), False),
        ((25, 100), (1, 1), False),
    ],
)
def test_a_cliff_is_far_more_work_or_work_that_grows_only_here(ours, theirs, wanted) -> None:
    assert is_cliff(list(map(Reading, ours, theirs))) is wanted


@needs_postgres
def test_the_search_notices_a_path_that_is_switched_off_and_passes_good_plans(judge: Judge) -> None:
    assert judge.load(DATA) is None
    assert judge.verdict(Probe(BY_INDEX))[:2] == ("sound", (Reading(2, 2), Reading(2, 2)))
    for whole in (Probe(Filled("DELETE FROM t WHERE b = 7")), Probe(Filled("SELECT total()"), setup=(TOTAL,))):
        assert judge.verdict(whole)[:2] == ("sound", (Reading(100, 100), Reading(400, 400)))
    again = Filled("SELECT count(*) FROM t x WHERE id < 11 AND EXISTS (SELECT FROM t WHERE b < -x.id OFFSET 0)")
    assert judge.verdict(Probe(again)).readings[-1].ours >= 10 * 400, "kept rows count too"
    assert judge.verdict(Probe(Filled("SELECT version()"))).outcome == "difference"

    def write(parts: Parts) -> Probe:
        off = "SET LOCAL shardforge.planner_off = 'index_scans'"
        return Probe(BY_INDEX, setup=(off,) * ("no index" in parts))

    cases = [("other", "no index"), ("other", ""), ("", "no index")]
    search = Search(judge, lambda seed: Case(DATA, cases[seed], write))
    search.run(range(3))
    assert search.outcomes == {"cliff": 2, "sound": 1}
    assert [(kind.names, kind.count) for kind in search.kinds] == [(("no index",), 2)]
    assert "-- ShardForge reads 100 and then 400, PostgreSQL 2 and then 2." in search.report("test")


@pytest.mark.slow
@needs_postgres
def test_each_feed_writes_queries_that_both_servers_answer_alike() -> None:
    command = [sys.executable, "-m", "tests.plans.cliffs.search", "--count", "60", "--scripts"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    summaries = [line for line in done.stdout.splitlines() if line.startswith("-- Feed ")]
    assert len(summaries) == len(FEEDS), done.stderr
    assert all("sound" in one and "invalid" not in one and "difference" not in one for one in summaries), done.stdout
