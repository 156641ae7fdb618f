"""Every job in the source survives its errors. One that a node does not always run has to be started here."""

import re
from collections import Counter
from contextlib import suppress
from dataclasses import replace

from shardforge.adapters.collector import frozen_garbage_job
from shardforge.cli.signing import new_authority, signed
from shardforge.config import load
from shardforge.errors import ConsensusError, StorageError
from shardforge.scheduler.heap import trimming_job
from shardforge.scheduler.jobs import Runner
from shardforge.shard.calls.controller import Join, Leave
from shardforge.sql.session.cluster import system_settings
from tests.inprocess import run, running_node, session_of
from tests.paths import ROOT
from tests.secret_volumes import swap_secret
from tests.sim.scenes import until


async def start_occasional_jobs(node):
    instance, session = node.instance, session_of(node)
    instance.start(trimming_job(1 << 40, bool))
    instance.start(frozen_garbage_job([], bool))
    instance.start(node._retirement.job())
    system_settings._do_without(instance, StorageError("damaged"))
    node.services.network.set_address(2, f"127.0.0.1:{node.address[1]}")  # only a known node may join
    [other] = await node.services.oracle.ask(Join(2, 0))
    await node.services.oracle.ask(Leave(other))
    node.services.network.forget(2)
    node.services.network.last_foreign_caller = "127.0.0.1:1"  # it has proved nothing, so it is not dialled
    await node.parts._announcer._objection()
    source = f"'host=127.0.0.1 port={node.address[1]} user=shardforge'"
    for sql in (
        "CREATE EXTENSION vector",
        "CREATE TABLE t (v vector(2))",
        *["CREATE INDEX ON t USING hnsw (v vector_l2_ops)"] * 2,  # a bug ends one of them for good
        f"CREATE SUBSCRIPTION shardforge_migration CONNECTION {source} PUBLICATION p WITH (connect = false)",
        "ALTER SUBSCRIPTION shardforge_migration ENABLE",
    ):
        await run(session, sql)


async def test_every_job_is_reported_and_runs_again_after_an_error_and_a_bug(monkeypatch, tmp_path):
    source = "".join(file.read_text() for file in (ROOT / "src").rglob("*.py"))
    declared = {name.strip('"') for name in re.findall(r"\bJob\(\s*([^,]+),", source)}
    start, rounds = Runner.start, Counter()

    def start_failing(runner, job, owner):
        async def failing():
            rounds[job.name] += 1
            if rounds[job.name] <= 2:
                raise (ConsensusError, KeyError)[rounds[job.name] - 1]("planted")
            await job.run()

        return start(runner, replace(job, run=failing, at_once=True, backoff=(0.01, 0.1)), owner)

    monkeypatch.setattr(Runner, "start", start_failing)
    authority = new_authority("test", 100)
    swap_secret(tmp_path, *signed(*authority, "node", ["127.0.0.1"], 50), authority[0])
    settings = {
        "SECURITY_CERTS": tmp_path,
        "CLUSTER_DATA_DIRECTORY": tmp_path / "data",
        "CLUSTER_BIND_ADDRESS": "127.0.0.1:0",
    }
    async with running_node(load(None, {f"SHARDFORGE_{key}": str(value) for key, value in settings.items()})) as node:
        await start_occasional_jobs(node)
        with suppress(TimeoutError):  # the assertion names the jobs
            await until(lambda: all(rounds[name] > 2 for name in declared))
        assert {name for name in rounds if rounds[name] > 2} == declared
        [status] = (await node.operations.status())["nodes"]
    assert {job["name"] for job in status["jobs"] if job["failures"] >= 2} == declared
    log = (tmp_path / "data/logs/system.log").read_text()
    assert set(re.findall(r'the job \\"([^"]+)\\" has failed: internal error \(KeyError\)', log)) == declared
    assert declared <= set(re.findall("`(.+?)`", (ROOT / "docs/reference/metrics.md").read_text()))
