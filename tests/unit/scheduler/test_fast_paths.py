"""A bug in a fast path costs the client nothing but time, and is logged and counted."""

from __future__ import annotations

import logging

import pytest

from shardforge.adapters.metrics import metrics_text
from shardforge.node import Node
from shardforge.scheduler import fast_paths
from shardforge.server.pgwire.extended import Extended
from tests.asynchronous import given_by
from tests.wire import SYNC, Wire, bind, execute, parse, query, with_node

pytestmark = pytest.mark.interpreted

READ = (parse("SELECT v FROM t WHERE id = $1"), bind(values=[b"1"]), execute(), SYNC)


@pytest.fixture(autouse=True)
def failures(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> fast_paths.Failures:
    """A count of these tests' own, or they would fail as any test does in which the process's count rises."""
    monkeypatch.setattr(fast_paths, "failures", fast_paths.Failures())
    monkeypatch.setattr(fast_paths.log, "handlers", [caplog.handler])
    monkeypatch.setattr(fast_paths.log, "propagate", False)
    return fast_paths.failures


@given_by(with_node)
async def test_each_failure_is_counted_and_its_place_is_logged_once(node: Node, *, monkeypatch, caplog) -> None:
    try_run, calls = Extended.try_run, []

    def fails_every_other_time(*arguments):
        calls.append(arguments)
        assert len(calls) % 2 == 0, "a bug"
        return try_run(*arguments)

    async with await Wire.connect(node) as client:
        await client.ask(query("CREATE TABLE t (id int PRIMARY KEY, v text); INSERT INTO t VALUES (1, 'one')"))
        right = await client.ask(*READ)
        monkeypatch.setattr(Extended, "try_run", fails_every_other_time)
        assert [await client.ask(*READ) for _ in range(3)] == [right] * 3
    assert "D one" in right
    assert "shardforge_fast_path_failures_total 3.0" in metrics_text(node.telemetry, node.metrics)
    [logged] = [record for record in caplog.records if record.name == fast_paths.log.name]
    assert (logged.levelno, logged.exc_info[0]) == (logging.ERROR, AssertionError)


@given_by(with_node)
async def test_an_error_of_the_statement_is_no_failure(node: Node, *, failures) -> None:
    async with await Wire.connect(node) as client:
        assert (await client.ask(*READ))[0].startswith("ERROR 42P01")
        answer = await client.ask(parse("SELECT 1 / $1::int"), bind(values=[b"0"]), execute(), SYNC)
        assert "ERROR 22012 division by zero" in answer
    assert failures.count == 0
