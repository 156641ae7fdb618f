"""The cluster's tables on a terminal of 80 columns."""

from __future__ import annotations

from datetime import UTC, datetime
from io import StringIO
from typing import Any

import pytest
from rich.console import Console
from rich.table import Table

from shardforge.cli import cluster_tables
from shardforge.cluster.health import SILENT
from shardforge.cluster.members import Member
from shardforge.cluster.status import NodeStatus, ShardStatus, document
from shardforge.raft.messages import ConfState
from shardforge.shard.state.descriptor import Span

FOUND: dict[str, Any] = {
    "nodes": [
        {
            "id": 12,
            "address": "192.168.100.100:5432",
            "version": "0.4.0",
            "state": "leaving",
            "observer": True,
            "alive": True,
            "serving": False,
            "replicas": 12,
            "leaders": 10,
            "silent_seconds": 12.5,
        },
    ],
    "shards": [
        {
            "id": 12,
            "leader": 12,
            "voters": [10, 11, 12],
            "learners": [7],
            "lag": {"1": 12345},
            "term": 123,
            "applied": 123456789,
            "bytes": 12_345_678_901,
            "replicated": True,
        },
    ],
}


def shown(table: Table) -> list[list[str]]:
    out = StringIO()
    Console(width=80, file=out).print(table)
    lines = out.getvalue().splitlines()
    return [line.split() for line in lines if line.strip() and "─" not in line]


@pytest.mark.parametrize("kind", ["nodes", "shards"])
def test_a_line_is_a_line_and_nothing_is_cut_off(kind: str) -> None:
    header, row = shown(getattr(cluster_tables, kind)(FOUND))
    cells = {
        "nodes": "12 192.168.100.100:5432 0.4.0 leaving observer yes no 12 10 12.5 s",
        "shards": "12 12 10,11,12 7 123 123456789 12345 12345.7 yes",
    }
    assert row == cells[kind].split()
    assert "…" not in "".join(header)


def status_of(count: int, problem: str = "", leaderless: int = -1) -> list[str]:
    """The lines of the status of three nodes, the third of which has this problem in every shard."""
    nodes = [NodeStatus(Member(n, f"a:{n}"), n < 3 or problem != SILENT, n == 1, 0, 0, 0.0, 0.0) for n in (1, 2, 3)]
    well = ShardStatus(0, Span(b"a", b"b"), 1, 1, 1, 1, ConfState((1, 2, 3)), {}, 0)
    shards = [
        well._replace(id=n, leader=None if n == leaderless else 1, problems={3: problem.format(n)} if problem else {})
        for n in range(count)
    ]
    tables = cluster_tables.whole(document("c", "1", 1, nodes, shards, 3, []))
    return [" ".join(line) for table in tables for line in shown(table)]


def test_the_status_of_hundreds_of_shards_has_a_line_for_each_node() -> None:
    healthy, lost = status_of(321), status_of(321, SILENT, leaderless=77)
    assert len(healthy) < 15
    assert healthy[-1] == "There are 321 shards. `shardforge cluster shards` lists them all."
    assert lost[-5:-3] == ["shard node problem", "321 shards 3 the node does not answer"]
    assert (lost[-6].split()[:2], lost[-2].split()[:2]) == (["3", "a:3"], ["77", "-"])
    assert status_of(321, "behind by {} entries")[-2] == "321 shards 3 such as shard 0: behind by 0 entries"


def test_the_status_of_a_few_shards_lists_each_with_its_problem() -> None:
    lines = status_of(2, "stopped: reason {}")
    assert lines[-5:-3] == ["0 3 stopped: reason 0", "1 3 stopped: reason 1"]
    assert [line.split()[0] for line in lines[-3:]] == ["shard", "0", "1"]


def test_the_newest_event_has_its_true_age() -> None:
    hour_ago = {"at_us": int((datetime.now(UTC).timestamp() - 3600) * 1e6), "event": "node 1 serves"}
    [age] = cluster_tables.events({"events": [hour_ago]}).columns[0].cells
    assert int(age) >= 3600
