"""Users cannot add any number of series to a metric, or crowd out the errors that alerts watch."""

from contextlib import suppress

import psycopg

from shardforge.adapters.metrics import metrics_text
from shardforge.telemetry.counters import Labelled, Telemetry
from shardforge.telemetry.labels import SERIES_MAX

MANY = SERIES_MAX + 50


def series_of(text: str, name: str) -> dict[str, float]:
    lines = [line.rsplit(" ", 1) for line in text.splitlines() if line.startswith(f"shardforge_{name}{{")]
    return {labels.partition("{")[2][:-1]: float(value) for labels, value in lines}


async def test_invented_sqlstates_share_a_series_and_standard_ones_keep_theirs(node) -> None:
    dsn = f"postgresql://shardforge@{node.advertised}/shardforge"
    async with await psycopg.AsyncConnection.connect(dsn, autocommit=True) as connection:
        for sql in (*(f"DO $$ BEGIN RAISE SQLSTATE 'U{number:04}'; END $$" for number in range(MANY)), "SELECT 1 / 0"):
            with suppress(psycopg.Error):
                await connection.execute(sql)
    found = series_of(metrics_text(node.telemetry, dict), "statements_total")
    assert len(node.telemetry.statement_errors) == len(found) == SERIES_MAX + 2
    assert found['kind="dostmt",outcome="other"'] == MANY - SERIES_MAX
    assert found['kind="other",outcome="22012"'] == 1


def test_each_metric_with_names_is_bounded_and_keeps_its_sum() -> None:
    telemetry = Telemetry()
    for number in range(MANY):
        telemetry.columnar_refused(f"function f{number}")
        telemetry.planned(f"reason {number}", 1.0)
        telemetry.statement_done(f"kind{number}", 0.1)
    named = Labelled(("database", "subscription"), {("shop", f"s{number}"): 1 for number in range(MANY)})
    lags = Labelled(("shard", "node"), {(str(number), "2"): 1 for number in range(MANY)})
    text = metrics_text(telemetry, lambda: {"named": named, "lags": lags})
    for name in ("columnar_refused_total", "plans_made_total", "planning_seconds_total", "statements_total", "named"):
        found = series_of(text, name)
        assert (len(found), sum(found.values())) == (SERIES_MAX + 1, MANY), name
    assert len(series_of(text, "lags")) == MANY
