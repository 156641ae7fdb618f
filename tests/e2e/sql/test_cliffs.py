"""The search for cliffs tells them from good plans. `make soak SOAK=cliffs` runs it."""

from __future__ import annotations

import json
import lzma
import re
import struct
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import closing

import pytest

from bench.servers import start_postgres
from shardforge.sql.parse import parse
from tests.combinations.schemas import Dice
from tests.e2e.servers import ServerProcess
from tests.paths import ROOT
from tests.plans.cliffs import forum, growing
from tests.plans.cliffs.cases import Case, Data, Parts, Probe
from tests.plans.cliffs.indexes import Index, random_indexes
from tests.plans.cliffs.judge import Judge, Reading, is_cliff
from tests.plans.cliffs.recorded_feed import RecordedFeed
from tests.plans.cliffs.search import FEEDS, Search, has_failed
from tests.plans.cliffs.written_feed import WrittenFeed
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
NO_INDEX = "SET LOCAL shardforge.planner_off = 'index_scans'"
NO_FAST_PATHS = "SET LOCAL shardforge.fast_paths_off = on"
"""A fast path that outlasts its time slice is declined, and the keys that it has read are then read again."""
TOTAL = "CREATE FUNCTION total() RETURNS int8 LANGUAGE sql RETURN (SELECT sum(b) FROM t)"


@pytest.fixture(scope="module")
def dsns(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[str, str]]:
    node = ServerProcess(tmp_path_factory.mktemp("cliffs"), settings={"SHARDFORGE_SQL_AUTO_ANALYZE": "false"})
    node.start()
    try:
        with start_postgres("autovacuum=off", "fsync=off") as postgres:
            yield postgres.dsn, node.dsn
    finally:
        node.kill()


@pytest.fixture
def judge(dsns: tuple[str, str]) -> Iterator[Judge]:
    with closing(Server(dsns[0], sharded=False)) as theirs, closing(Server(dsns[1], sharded=True)) as ours:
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


@pytest.mark.parametrize(
    ("outcomes", "wanted"),
    [
        ({"sound": 996, "cliff": 4}, False),
        ({"sound": 995, "cliff": 4, "misled": 1}, True),
        ({"sound": 996, "cliff": 4, "geometric": 100}, False),
        ({"sound": 995, "cliff": 5, "geometric": 100, "invalid": 100}, True),
        ({"sound": 999, "difference": 1}, True),
    ],
)
def test_the_search_fails_at_one_cliff_in_two_hundred_queries_that_count(outcomes, wanted) -> None:
    assert has_failed(Counter(outcomes)) is wanted


@needs_postgres
def test_the_search_notices_a_path_that_is_switched_off_and_passes_good_plans(judge: Judge) -> None:
    assert judge.load(DATA) is None
    assert judge.verdict(Probe(BY_INDEX))[:2] == ("sound", (Reading(2, 2),))
    for whole in (Probe(Filled("DELETE FROM t WHERE b = 7")), Probe(Filled("SELECT total()"), setup=(TOTAL,))):
        assert judge.verdict(whole)[:2] == ("sound", (Reading(400, 400),))
    again = Filled("SELECT count(*) FROM t x WHERE id < 11 AND EXISTS (SELECT FROM t WHERE b < -x.id OFFSET 0)")
    assert judge.verdict(Probe(again)).readings[-1].ours >= 10 * 400, "kept rows count too"
    assert judge.verdict(Probe(Filled("SELECT version()"))).outcome == "difference"
    some = Probe(Filled("SELECT id FROM t WHERE a < 25"), setup=(NO_INDEX,))
    outcome, readings, *_ = judge.verdict(some)
    assert (outcome, [reading.ours for reading in readings]) == ("cliff", [100, 400]), "only our work grows"

    def write(parts: Parts) -> Probe:
        return Probe(BY_INDEX, setup=(NO_INDEX,) * ("no index" in parts))

    cases = [("other", "no index"), ("other", ""), ("", "no index")]
    search = Search(judge, "test", lambda seed: Case(DATA, cases[seed], write))
    search.run(range(3))
    assert search.outcomes == {"cliff": 2, "sound": 1}
    assert [(kind.names, kind.count) for kind in search.kinds] == [(("no index",), 2)]
    assert "-- ShardForge reads 400, PostgreSQL 2." in search.report()


@needs_postgres
def test_each_set_of_values_is_counted_and_judged(judge: Judge) -> None:
    judge.load(DATA)
    everything = Filled("SELECT id FROM t WHERE a < $1", ("int4",), ("1000",))
    probe = Probe(everything, setup=(NO_INDEX,), again=(everything._replace(values=("2",)), everything))
    verdict = judge.verdict(probe)
    assert (verdict.outcome, verdict.runs, verdict.readings[-1].ours) == ("cliff", 2, 400)
    deletes = Filled("DELETE FROM t WHERE a = 7")
    assert judge.verdict(Probe(deletes, again=(deletes,))).readings == (Reading(2, 2),), "each has the same rows"


@needs_postgres
def test_the_index_after_which_a_statement_reads_many_more_keys_is_named(judge: Judge) -> None:
    """The statement itself reads more if the index exists, so that the test needs no fault in the planner."""
    judge.load(DATA)
    judge.add(indexes := (Index("idle", "t", "(b)"), Index("guilty", "t", "(b) WHERE a = 1"), Index("z", "t", "(a)")))
    bound = "CASE WHEN to_regclass('guilty') IS NOT NULL AND version() LIKE '{}' THEN 400 ELSE 3 END"
    only_here, on_both = (
        Probe(Filled(f"SELECT sum(b) * 0 FROM t WHERE id <= (SELECT {bound.format(servers)})"), setup=(NO_FAST_PATHS,))
        for servers in ("%ShardForge%", "%")
    )
    verdict = judge.verdict(only_here)
    assert (verdict.outcome, [reading.ours for reading in verdict.readings]) == ("misled", [3, 400])
    assert judge.misleading(only_here) == [indexes[1]]
    assert judge.verdict(on_both).outcome == "sound"


@needs_postgres
def test_random_indexes_are_valid_and_some_are_partial_on_a_rare_state(judge: Judge) -> None:
    states = "SELECT g AS id, CASE WHEN g = 1 THEN 'it''s rare' ELSE 'common' END AS s FROM generate_series(1, 20) g"
    judge.load(Data((), (f"CREATE TABLE t AS {states}",)))
    sets = [random_indexes(judge.postgres, ["t"], str(seed)) for seed in range(3)]
    for indexes in sets:
        judge.add(indexes)
    assert sets[0] == random_indexes(judge.postgres, ["t"], "0") != sets[1]
    predicates = {index.definition.partition(" WHERE ")[2] for indexes in sets for index in indexes}
    assert {"", "s = 'it''s rare'"} < predicates


def _sending(kind: str, body: bytes) -> dict[str, object]:
    return {"link": 0, "send": (kind.encode() + struct.pack("!I", len(body) + 4) + body).decode("latin-1")}


@needs_postgres
def test_a_recorded_application_gets_large_tables_in_which_its_values_find_the_same_rows(judge, dsns, tmp_path) -> None:
    events = [
        {"phase": "migrations"},
        _sending("Q", b"CREATE TABLE note (id serial PRIMARY KEY, name text UNIQUE, state text)\0"),
        {"phase": "fill"},
        _sending("Q", b"INSERT INTO note (name, state) VALUES ('a', 'new'), ('it''s', 'new')\0"),
        *(_sending("Q", b"SELECT * FROM note WHERE name = '%s'\0" % name) for name in (b"a", b"it''s")),
        _sending("Q", b"SELECT count(*) FROM note WHERE state = 'new'\0"),
        _sending("P", b"p\0DELETE FROM note WHERE id = $1\0\0\0"),
        _sending("B", b"\0p\0" + struct.pack("!HHHiiH", 1, 1, 1, 4, 7, 0)),
    ]
    (tmp_path / "notes.jsonl.xz").write_bytes(lzma.compress("\n".join(map(json.dumps, events)).encode()))
    feed = RecordedFeed(tmp_path, dsns[0])
    assert len(feed.statements) == 3
    assert judge.load(feed(0).data) is None
    by_name, by_state, deletes = (feed(seed).write(()) for seed in range(3))
    assert (len(by_name.runs), deletes.query.values) == (2, ("7",))
    assert judge.verdict(by_name)[:2] == ("sound", (Reading(1, 1),))
    assert judge.verdict(by_state)[:2] == ("sound", (Reading(growing.ROWS, growing.ROWS),))


def test_the_values_of_a_statement_vary_and_leave_its_text_alone() -> None:
    text = "SELECT 1::int FROM posts WHERE status = :status AND (:user? IS NULL OR user_id = :user?)"
    probes = [forum.probe(text, Dice(seed)) for seed in range(20)]
    bound = [probe.runs for probe in probes if probe.query.types]
    assert 0 < len(bound) < len(probes)
    assert {run.text for runs in bound for run in runs} == {re.sub(r":user\?", "$2", text.replace(":status", "$1"))}
    assert any({run.values[0] for run in runs} == {"published", "draft", "review"} for runs in bound)
    assert any(None in (users := {run.values[1] for run in runs}) and len(users) > 1 for runs in bound)


def test_the_written_statements_differ_and_parse() -> None:
    texts = [one.text for one in WrittenFeed().statements]
    assert len(set(texts)) == len(texts) >= 600
    for text in texts:
        assert len(parse(forum.probe(text, Dice(0)).query.text)) == 1, text


@pytest.mark.slow
@needs_postgres
def test_each_feed_writes_queries_that_both_servers_answer_alike() -> None:
    command = [sys.executable, "-m", "tests.plans.cliffs.search", "--count", "60", "--scripts"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    summaries = [line for line in done.stdout.splitlines() if line.startswith("-- Feed ")]
    assert len(summaries) == len(FEEDS) - 1, done.stderr
    assert all("sound" in one and "invalid" not in one and "difference" not in one for one in summaries), done.stdout
