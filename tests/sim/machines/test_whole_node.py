"""A simulated node is the server's: it joins, takes operators' commands, reloads, leaves and stops."""

from __future__ import annotations

import asyncio
import json
from dataclasses import replace

import pytest

from shardforge.errors import DatabaseError
from shardforge.node.admin import LEAVE, SPLIT
from shardforge.node.agent import DROP
from shardforge.node.controller.consistency_check import VERIFY
from shardforge.node.reports import STATUS
from shardforge.sim.cluster import SimNode
from shardforge.storage.files import no_space
from shardforge.storage.layout import ClusterIdentity, DataDirectory
from tests.sim.scenes import Cluster, run_scene, until


def test_an_operator_replaces_a_node_and_the_run_repeats_to_the_byte() -> None:
    traces = set()

    async def scene(cluster: Cluster) -> None:
        await (await cluster.session(1)).run("CREATE TABLE t AS SELECT generate_series(1, 20) id")
        cluster.nodes.append(new := SimNode(cluster.world, 4, 3, seeds=[cluster[2].address]))
        new.start()
        await until(lambda: new.serves)
        with pytest.raises(DatabaseError, match="only for nodes"):
            await new.ask(DROP, [])
        child = await new.ask(SPLIT, (1, b""))
        await new.ask(LEAVE, 3)
        await until(lambda: cluster[3].has_left and not cluster[3].running)
        assert [node["id"] for node in json.loads(await new.ask(STATUS, b""))["nodes"]] == [1, 2, 4]
        assert len((await new.ask(VERIFY, child))["replicas"]) == 3

        new.config = replace(new.config, sql=replace(new.config.sql, slow_statement_ms=7000))
        assert await (await cluster.session(4)).value("SELECT pg_reload_conf()")
        assert new.node.live.now.sql.slow_statement_ms == 7000
        running = [(await cluster.session(4)).start(f"SELECT pg_sleep({seconds})") for seconds in (1, 60)]
        await asyncio.sleep(0.1)
        await new.stop()
        assert await asyncio.gather(*running) == ["ok", "08006"], "a drain waits only for short statements"
        await cluster.restart(4)
        assert await (await cluster.session(4)).value("SELECT count(*) FROM t") == 20
        assert new.node.metrics()["ready"]
        traces.add(cluster.world.trace)

    for _ in range(2):
        run_scene(scene, shards=1)
    assert len(traces) == 1


def test_a_node_with_a_configured_id_joins_after_its_disk_has_failed_at_the_admission(monkeypatch) -> None:
    write, failed = DataDirectory.write_identity, []

    def full_once(directory: DataDirectory, identity: ClusterIdentity) -> None:
        if identity.members == (4,) and not failed:
            failed.append(identity)
            raise no_space()
        write(directory, identity)

    async def scene(cluster: Cluster) -> None:
        cluster.nodes.append(new := SimNode(cluster.world, 4, 3, seeds=[cluster[2].address]))
        new.start()
        await until(lambda: new.serves or len(new.failures) > 1)
        assert len(new.failures) == 1, new.failures
        new.failures.clear()

    monkeypatch.setattr(DataDirectory, "write_identity", full_once)
    run_scene(scene)
