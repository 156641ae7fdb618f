"""The simulator accepts 40001 at READ COMMITTED only where a leader has counted lost locks."""

from __future__ import annotations

from tests.asynchronous import given_by
from tests.sim.scenes import Cluster, run_scene, until


@given_by(run_scene)
async def test_a_process_that_is_declared_dead_loses_its_locks_without_a_reclaim(cluster: Cluster) -> None:
    client = await cluster.session(3)
    await client.run("CREATE TABLE t (id int PRIMARY KEY)", "BEGIN", "INSERT INTO t VALUES (1)")
    assert not cluster[1].locks_lost
    cluster.pause(3)
    await until(lambda: 3 not in cluster[1].services.oracle.members.values())
    assert not any(replica.machine.ledger.missed for replica in cluster[1].host.replicas)
    assert cluster[1].locks_lost == 1
    cluster.resume(3)
