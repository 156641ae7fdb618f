"""`shardforge cluster rotate-key` reports success only when no former member can know the new key."""

import json

import msgspec
import pytest
from typer.testing import CliRunner

from shardforge.cli.main import app
from shardforge.cli.remote import Remote
from shardforge.testing import cluster


@pytest.mark.parametrize(
    ("states", "rotations"),
    [
        ([{1: "active", 2: "active"}], 1),
        ([{1: "active"}, {1: "active", 2: "active"}], 1),
        ([{1: "active", 2: "draining"}, {1: "active"}], 1),
        ([{1: "active", 2: "active"}, {1: "active"}], 2),
        ([{1: "active", 2: "active"}, {1: "active", 2: "draining"}, {1: "active"}], 2),
        ([{1: "active", 2: "active", 3: "active"}, {1: "active", 2: "active"}, {1: "active"}], 3),
    ],
)
def test_it_rotates_again_if_a_member_has_left_meanwhile(states, rotations, monkeypatch):
    """`states` has the members before the first rotation, and after each one."""
    goals = []

    def ask(_, method, body=b""):
        if method == "status":
            members = states[min(len(goals), len(states) - 1)]
            return json.dumps({"nodes": [{"id": node, "state": state} for node, state in members.items()]})
        goals.append(msgspec.msgpack.decode(body))
        return msgspec.msgpack.encode((3 * len(goals), True, ""))

    monkeypatch.setattr(Remote, "ask", ask)
    assert "has a new key" in CliRunner().invoke(app, ["cluster", "rotate-key"]).output
    assert goals == [0] * rotations


def test_it_rotates_a_settled_cluster_once(monkeypatch):
    monkeypatch.setattr("shardforge.cli.cluster.WATCH_SECONDS", 0.01)
    with cluster(2) as nodes:
        monkeypatch.setenv("PGPASSWORD", nodes.password)
        result = CliRunner().invoke(app, ["cluster", "rotate-key", "--host", nodes.node_address(2)])
        assert result.exit_code == 0, result.output
        assert [node._local.key.step for node in nodes._running.values()] == [3, 3]
