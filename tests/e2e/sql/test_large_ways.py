"""The recorded answers, the combinations and the scenes once more, with the ways of large data forced."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path

import psycopg
import pytest

from bench.servers import start_postgres
from shardforge import limits
from tests.combinations import collations, evaluation
from tests.combinations import compare as combinations
from tests.golden import record
from tests.golden.execute import record as execute
from tests.interleavings.reference import Recording
from tests.interleavings.sample import drawn_scenes, found_scenes
from tests.interleavings.search import Report, play_all
from tests.large_ways import CHOICE, GATEWAYS, WAYS, LargeWays, large_ways
from tests.paths import ROOT
from tests.plans import compare as plans

pytestmark = pytest.mark.slow
needs_postgres = pytest.mark.needs("initdb")

STORES_ROWS = re.compile(r"(?i)insert into|create table \w+ as")
STORES_THOUSANDS = re.compile(r"(?i)insert.*generate_series\(1, ?\d{4}")
"""With small limits, such a script takes minutes."""
SCRIPTS = [
    path
    for folder in ("execute", "routines")
    for path in sorted((ROOT / "tests" / "golden" / folder).glob("*/*.jsonl"))
    if STORES_ROWS.search(text := path.read_text("utf-8")) and not STORES_THOUSANDS.search(text)
][:: 1 if limits.CHOICE else 4]
INEXACT = re.compile("syntax error|can only be called as triggers")
"""Of these errors only the SQLSTATE is PostgreSQL's."""
SEEDS_A_GATEWAY = 10


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LargeWays]:
    with large_ways(tmp_path_factory.mktemp("large_ways")) as made:
        yield made


@contextmanager
def taking(cluster: LargeWays, *ways: str) -> Iterator[None]:
    """Fail unless the nodes count each of these ways meanwhile."""
    print(f"The nodes have {limits.VARIABLE}={CHOICE}")
    before = cluster.taken()
    yield
    assert set(ways) <= set(cluster.taken() - before)


def differences(script: Path, dsn: str) -> Iterator[str]:
    notices: list[str] = []
    answer = execute.answer if script.is_relative_to(execute.HERE) else partial(record.answer, notices=notices)
    with psycopg.connect(dsn, autocommit=True) as connection:
        connection.add_notice_handler(lambda notice: notices.append(f"{notice.severity}: {notice.message_primary}"))
        for wanted in map(json.loads, script.read_text("utf-8").splitlines()):
            notices.clear()
            found = answer(connection, wanted["sql"])
            if wanted["sql"].startswith("VACUUM FULL"):  # PostgreSQL has no erasure to announce
                found.pop("notices", None)
            if INEXACT.search(wanted.get("message", "")):
                found["message"] = wanted["message"]
            if wanted["sql"].lower().startswith("merge"):  # a join that spills gives its rows in another order
                wanted, found = (one | {"notices": sorted(one.get("notices", ()))} for one in (wanted, found))
            if not execute.agrees(wanted, found):
                yield f"expected {wanted}\n  got    {found}"


def test_the_recorded_answers_stay(cluster: LargeWays) -> None:
    wrong = []
    with taking(cluster, "spills", *WAYS.values()):
        for number, script in enumerate(SCRIPTS):
            gateway = GATEWAYS[number % len(GATEWAYS)]
            with cluster.database() as dsns:
                wrong += [f"{script.name} at {gateway}: {one}" for one in differences(script, dsns[gateway])]
        assert not wrong, "\n".join(wrong)


@needs_postgres
def test_random_statements_answer_as_postgresql_does(cluster: LargeWays, request: pytest.FixtureRequest) -> None:
    postgres = start_postgres()
    request.addfinalizer(postgres.stop)
    with taking(cluster, "spills", *WAYS.values()), cluster.database() as dsns:
        for number, (gateway, dsn) in enumerate(dsns.items(), 1):
            seeds = range(number * plans.SEEDS_PER_SCHEMA, number * plans.SEEDS_PER_SCHEMA + SEEDS_A_GATEWAY)
            counts = [search.compare(postgres.dsn, dsn, seeds) for search in (combinations, evaluation, collations)]
            counts.append(plans.compare(postgres.dsn, dsn, seeds, SEEDS_A_GATEWAY, columnar=True).counts)
            assert not any(one["differences"] for one in counts), f"the output has each, with --large-ways {gateway}"


@needs_postgres
def test_the_judge_accepts_the_outcomes_of_scenes(cluster: LargeWays, tmp_path: Path) -> None:
    scenes = found_scenes() + drawn_scenes()
    with (
        taking(cluster, "columns", "streaming", "remote filters", "local replicas"),
        cluster.database() as dsns,
        closing(Recording(tmp_path / "outcomes.jsonl")) as reference,
    ):
        report = Report(reference)
        for one in play_all(scenes, list(dsns.values())):
            report.add(*one)
        assert report.accepted.total() == len(scenes), report.text()
