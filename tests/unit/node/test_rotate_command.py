"""`shardforge cluster rotate-key` reports success only when no former member can know the new key."""

import json
from dataclasses import replace

import msgspec
import pytest
from typer.testing import CliRunner

from shardforge.cli.main import app
from shardforge.cli.remote import Remote
from shardforge.errors import NetworkError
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
        if not (goal := msgspec.msgpack.decode(body)):
            goals.append(goal)
        return msgspec.msgpack.encode((3 * len(goals), bool(goal), ""))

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


def test_it_is_refused_while_any_member_admits_nodes_without_the_key(monkeypatch):
    with cluster(2) as nodes:
        monkeypatch.setenv("PGPASSWORD", nodes.password)
        other = 3 - nodes.serving
        nodes.stop(other)
        nodes._config = replace(nodes._config, security=replace(nodes._config.security, require_cluster_key=False))
        nodes.start(other)
        nodes._do(nodes._running[other].sessions.serving())
        result = CliRunner().invoke(app, ["cluster", "rotate-key", "--host", nodes.node_address(3 - other)])
        assert (result.exit_code, f"node {other} admits nodes without" in result.output) == (2, True), result.output
        assert [node._local.key.step for node in nodes._running.values()] == [0, 0]


@pytest.mark.parametrize("end", [KeyboardInterrupt(), NetworkError("the node has gone", "08006")])
def test_it_warns_that_nobody_is_locked_out_if_it_ends_early(end, monkeypatch):
    def ask(_, method, body=b""):
        if method == "status":
            return json.dumps({"nodes": []})
        if msgspec.msgpack.decode(body):
            raise end
        return msgspec.msgpack.encode((3, False, ""))

    monkeypatch.setattr(Remote, "ask", ask)
    monkeypatch.setattr("shardforge.cli.cluster.WATCH_SECONDS", 0)
    monkeypatch.setattr("shardforge.cli.cluster.SILENCE_SECONDS", -1)
    result = CliRunner().invoke(app, ["cluster", "rotate-key"])
    assert result.exit_code
    assert "Run this command again" in result.output
