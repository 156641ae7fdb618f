"""What every node tells monitoring, and that the counters count."""

from __future__ import annotations

import asyncio
import threading

from shardforge.adapters.metrics import metrics_text
from shardforge.ids import NodeId
from shardforge.node import Node
from shardforge.node.metrics import thread_safe_reader
from shardforge.telemetry.counters import Labelled
from tests.inprocess import run, session_of
from tests.three_nodes import Three, until

SHARDS = {0, 1, 2, 3}


def parsed(node: Node) -> dict[str, float]:
    lines = metrics_text(node.telemetry, node.metrics).splitlines()
    return {name: float(value) for name, value in (line.rsplit(" ", 1) for line in lines if not line.startswith("#"))}


async def test_every_node_tells_of_the_cluster(three: Three):
    controller_node = await three.controller()
    await until(lambda: controller_node.controller is not None)
    await until(lambda: all(not node.metrics()["read_only"] for node in three.nodes.values()))
    await until(lambda: not controller_node.metrics()["under_replicated_shards"])
    await run(session_of(controller_node), "CREATE TABLE t (id int PRIMARY KEY)")
    for node in three.nodes.values():
        await until(lambda node=node: all(replica.group.lead for replica in node.host.replicas))
        await until(lambda node=node: not node.metrics()["unavailable_shards"])
        metrics = parsed(node)
        assert metrics["shardforge_unavailable_shards"] == 0
        assert metrics["shardforge_under_replicated_shards"] == 0
        assert metrics["shardforge_log_fsyncs_total"] > 0
        assert metrics["shardforge_peer_frames_dropped_total"] == 0
        for shard in SHARDS:
            assert metrics[f'shardforge_shard_leader{{shard="{shard}"}}'] == node.host.find(shard).group.lead
            assert metrics[f'shardforge_shard_applied_index{{shard="{shard}"}}'] > 0
            assert f'shardforge_engine_keys{{shard="{shard}"}}' in metrics
        assert "shardforge_locks_held" in metrics
        await until(lambda node=node: lags(node) == dict.fromkeys(followers_of(node), 0))


def followers_of(node: Node) -> list[tuple[str, str]]:
    led = [replica.id for replica in node.host.replicas if replica.led_term]
    return [(str(shard), str(other)) for shard in led for other in (1, 2, 3) if other != node.id]


def lags(node: Node) -> dict[tuple[str, ...], float]:
    found = node.metrics()["replication_lag_entries"]
    assert isinstance(found, Labelled)
    assert found.labels == ("shard", "node")
    return dict(found.samples)


async def test_elections_are_counted_where_they_are_won_and_where_they_are_heard_of(three: Three):
    controller_node = await three.controller()
    won = controller_node.metrics()["elections_won_total"]
    assert won >= 1
    await until(lambda: sum(n.metrics()["elections_won_total"] for n in three.nodes.values()) >= len(SHARDS))
    assert controller_node.metrics()["elections_started_total"] >= won
    other = next(n for n in three.nodes.values() if n is not controller_node)
    third = next(n for n in three.nodes.values() if n not in (controller_node, other))
    before = {n.id: n.metrics()["leader_changes_total"] for n in three.nodes.values()}
    won = other.metrics()["elections_won_total"]
    controller_node.host.meta.group.hand_over(other.id)
    await until(lambda: other.controller is not None)
    assert other.metrics()["elections_won_total"] > won
    await until(lambda: third.metrics()["leader_changes_total"] > before[third.id])


async def test_without_a_majority_a_node_reads_only(three: Three):
    controller_node = await three.controller()
    await until(lambda: controller_node.controller is not None)
    cut = next(n for n in three.nodes.values() if n is not controller_node)
    await until(lambda: not cut.metrics()["read_only"])
    three.fabric.isolate(cut.id)
    await until(lambda: cut.metrics()["read_only"])
    status = await cut.operations.status()
    metrics = cut.metrics()
    assert status["read_only"]
    for name in ("under_replicated_shards", "unavailable_shards"):
        assert status[name] == metrics[name] == len(SHARDS)
    assert not controller_node.metrics()["read_only"]
    three.fabric.cut.clear()
    await until(lambda: not cut.metrics()["read_only"])


async def test_metrics_and_status_name_a_cut_link(three: Three, monkeypatch):
    monkeypatch.setattr("shardforge.node.link_watch.ROUND_SECONDS", 0.05)
    await three.controller()
    three.fabric.cut.add((NodeId(2), NodeId(3)))
    await until(lambda: three.nodes[2].metrics()["link_cut"].samples == {("2", "1"): 0, ("2", "3"): 1})
    await until(lambda: all(node.peering.link_watch.verdict.excluded for node in three.nodes.values()))
    assert sum(node.metrics()["excluded"] for node in three.nodes.values()) == 1
    status = await three.nodes[1].operations.status()
    assert status["cut_links"] == [{"source": 2, "target": 3, "state": "cut"}]
    assert "the link from node 2 to node 3 is cut" in status["summary"]


async def test_a_snapshot_is_counted_at_both_ends(three: Three):
    controller_node = await three.controller()
    await until(lambda: controller_node.controller is not None)
    controller, other = controller_node.controller, controller_node.id % 3 + 1
    assert controller is not None
    taker = three.nodes[other]
    shard = controller_node.host.replicas[1]
    at_first = (
        controller_node.metrics()["snapshots_sent_total"],
        taker.metrics()["snapshots_received_total"],
    )
    assert at_first == (0, 0)
    pin = int(shard.machine.pin_state())
    files = taker.host.replicas[1].files
    staged = await taker.host._with.fetch.state(NodeId(controller_node.id), shard.id, pin, files)
    stored = sum(len(key) + len(value) for key, value in staged.scan(b"", b"\xff"))
    sent, received = controller_node.metrics(), taker.metrics()
    assert sent["snapshots_sent_total"] == received["snapshots_received_total"] == 1
    assert sent["snapshot_bytes_sent_total"] == received["snapshot_bytes_received_total"] > stored > 0


def test_other_threads_get_metrics_of_the_loop_or_none_soon(monkeypatch, caplog):
    monkeypatch.setattr("shardforge.node.metrics.PATIENCE_SECONDS", 0.05)

    async def test() -> None:
        loop = asyncio.get_running_loop()
        ask = thread_safe_reader(loop, lambda: {"thread": threading.get_ident()})
        assert await asyncio.to_thread(ask) == {"thread": threading.get_ident()}

    asyncio.run(test())
    stopped = asyncio.new_event_loop()
    with caplog.at_level("WARNING"):
        assert thread_safe_reader(stopped, dict)() == {}
    assert "collecting the metrics timed out" in caplog.text
    stopped.run_until_complete(asyncio.sleep(0))
    stopped.close()
