"""The shard of an isolated hot tenant gets a leader with little other work, and then stays where it is."""

from __future__ import annotations

from random import Random

import pytest

from shardforge.cluster.usage import ProcessUse
from shardforge.ids import NodeId, ShardId
from tests.property.placement_model import Model
from tests.unit.cluster.test_work import crammed

HOT = ShardId(2)
CAPACITY = 2600
CLIENT_SHARE = 0.15


def measure(model: Model, random: Random, loads: tuple[int, ...], user: NodeId | None) -> None:
    """Loads are noisy. A node is busy with what it leads, and `user` also with all clients."""
    for shard, load in enumerate(loads, start=1):
        model.shards[shard] = model.shards[shard]._replace(load=load * random.uniform(0.85, 1.15), user=user)
    view = Model.view(model)
    shares = {node: min(1.0, led / CAPACITY + CLIENT_SHARE * (node == user)) for node, led in model.led().items()}
    view.use = {node: ProcessUse(share, share) for node, share in shares.items()}
    model.view = lambda: view


@pytest.mark.parametrize(
    ("nodes", "size", "loads", "user"),
    [
        (3, 1000, (700, 2000, 500), None),
        (5, 1000, (700, 1200, 500), None),
        (3, 1000, (900, 1400, 0), 1),  # the user has time only while it does not lead the shard
        (5, 50 << 20, (1300, 1500, 1200), 2),
    ],
)
def test_it_ends_up_alone_on_a_node_and_stays(
    nodes: int, size: int, loads: tuple[int, ...], user: NodeId | None
) -> None:
    """`loads` are the requests per second of the three parts of the shard that was split."""
    model, random = crammed(nodes, 1, 3, 0), Random(1)
    model.shards = {n: one._replace(size_bytes=size) if n else one for n, one in model.shards.items()}
    places = []
    for _ in range(330):
        measure(model, random, loads, user)
        model.round()
        places.append((model.shards[HOT].leader, model.shards[HOT].members))
    assert len(set(places[150:])) == 1
    assert [n for n, one in model.shards.items() if one.load and one.leader == places[-1][0]] == [HOT]
