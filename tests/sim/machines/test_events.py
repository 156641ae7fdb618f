"""The cluster's events outlast its controller, and record an outage."""

import asyncio

import pytest

from shardforge.cluster.events import EVENTS_MAX, EventLog
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, run_scene, until


def events_at(cluster, node):
    return [event.text for event in cluster[node].node.peering.events]


async def failover_and_outage(cluster: Cluster) -> None:
    cluster[1].controller.event("something has happened")
    await asyncio.sleep(1)
    await cluster.crash(1)
    await until(lambda: cluster.controller in (2, 3) and cluster[cluster.controller].controller)
    second, third = cluster.controller, 5 - cluster.controller
    shown = [event["event"] for event in (await cluster[third].node.operations.status())["events"]]
    assert "something has happened" in shown, "an event is lost with its controller"
    assert shown.index("something has happened") < shown.index(f"node {second} serves")

    await cluster.crash(second)
    await until(lambda: f"node {third} reaches no majority" in events_at(cluster, third))
    alone = await cluster[third].node.operations.status()
    assert alone["read_only"]
    assert "something has happened" in str(alone["events"])

    await cluster.restart(1, second)
    await asyncio.sleep(5)
    assert events_at(cluster, 1) == events_at(cluster, 2) == events_at(cluster, 3), "a restarted node lacks events"
    assert {"something has happened", f"node {third} reaches a majority again"} <= set(events_at(cluster, 1))


def test_events_outlast_a_failover_and_record_an_outage():
    run_scene(failover_and_outage, shards=1)


@pytest.mark.mutant
@pytest.mark.parametrize(
    ("function", "old", "new", "violation"),
    [
        (EventLog.answer, "self._merge(offer.events)", "pass", "lost with its controller"),
        (EventLog.accept, "self._merge(answer)", "pass", "lacks events"),
        (EventLog.accept, "self._known_to[node] = answer", "pass", "lost with its controller|lacks events"),
    ],
)
def test_an_exchange_that_drops_events_is_noticed(function, old, new, violation):
    with mutated(function, old, new), pytest.raises(AssertionError, match=violation):
        run_scene(failover_and_outage, shards=1)


def test_logs_converge_within_their_bound_despite_a_lost_offer_and_a_wrong_clock():
    controller, node = EventLog(1), EventLog(2)

    def poll():
        if (answer := node.answer(controller.offer(2))) is not None:
            controller.accept(2, answer)

    for number in range(EVENTS_MAX + 50):
        node.record(10**15 + number, "by a clock that is ahead")
    poll()
    first = controller.record(5, "one shard")
    poll()
    controller.amend(first, "two shards")
    controller.offer(2)
    poll()
    poll()
    assert [*node] == [*controller]
    assert [event.text for event in node] == ["by a clock that is ahead"] * (EVENTS_MAX - 1) + ["two shards"]
    assert controller.offer(2).events == []
