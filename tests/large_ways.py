"""A cluster as users run it, in which small data takes the ways of large data.

It has RocksDB, machines with two processes, and small limits. Clients connect where no shard is led.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from tempfile import TemporaryDirectory

import psycopg
from prometheus_client.parser import text_string_to_metric_families

from bench.servers import free_port, start_postgres, start_shardforge
from shardforge import limits
from tests.e2e.clusters import STEADY, ClusterProcesses

CHOICE = f"{limits.CHOICE or 'all'},sql.execute.spilling,txn.writes,-cluster.size_limit"
"""The data must stay in one shard, though there are more machines than replicas."""
SETTINGS = STEADY | {
    limits.VARIABLE: CHOICE,
    "SHARDFORGE_SQL_BULK_WORK": "workers",
    "SHARDFORGE_SQL_AUTO_ANALYZE": "false",
    "SHARDFORGE_COLUMNS_ROWS_MIN": "0",
    "SHARDFORGE_COLUMNS_WAIT_MS": "30000",
    "SHARDFORGE_SHARDING_MAX_SHARD_LOAD": "0",
}
METRICS_PORT = "SHARDFORGE_MONITORING_METRICS_PORT"
PROCESSES = (2, 2, 2, 1)
"""Those of each machine. One machine has no replica, because only such a one sends filters to the leader."""
GATEWAYS = ("first", "second", "remote")
"""The two processes of a follower's machine, one of which reads through a mirror, and the machine without a replica."""
WAYS = {
    "shardforge_bulk_jobs_total": "workers",
    "shardforge_columnar_queries_total": "columns",
    "shardforge_streamed_writes_total": "streaming",
    "shardforge_remote_filter_pages_total": "remote filters",
    "shardforge_replica_reads_total": "local replicas",
}


class LargeWays:
    """A running cluster. Made by `large_ways`."""

    def __init__(self, cluster: ClusterProcesses) -> None:
        self._cluster = cluster
        self._spills = 0

    @contextmanager
    def database(self) -> Iterator[dict[str, str]]:
        """An empty database, with a connection string for each gateway. New roles are dropped with it."""
        dsns = self._gateways()
        # A machine hands a client to the process that has fewer, so these keep clients at the first one.
        aside = f"{dsns['second']} dbname=postgres"
        with psycopg.connect(aside, autocommit=True) as owner, psycopg.connect(aside):
            roles = "SELECT quote_ident(rolname) FROM pg_roles"
            before = set(owner.execute(roles))
            try:
                yield dsns
            finally:
                [(files,)] = owner.execute("SELECT temp_files FROM pg_stat_database WHERE datname = 'shardforge'")
                self._spills += files
                owner.execute("DROP DATABASE shardforge WITH (FORCE)")
                owner.execute("CREATE DATABASE shardforge")
                if new := ", ".join(role for (role,) in set(owner.execute(roles)) - before):
                    owner.execute(f"DROP OWNED BY {new}; DROP ROLE {new}")

    def _gateways(self) -> dict[str, str]:
        status = self._cluster.settle()
        [shard] = [shard for shard in status["shards"] if shard["id"]]
        machines: dict[int, dict[int, str]] = {}
        for node in status["nodes"]:
            machines.setdefault(node["machine"], {})[node["id"]] = node["address"].rpartition(":")[2]
        others = [ports for ports in machines.values() if shard["leader"] not in ports]
        # While a replica moves, all machines may have one.
        others.sort(key=lambda ports: (bool(ports.keys() & shard["voters"]), len(ports)))
        ports = [*others[-1].values(), *others[0].values()]
        return {name: f"host=127.0.0.1 port={ports[at]} user=shardforge" for at, name in enumerate(GATEWAYS)}

    def taken(self) -> Counter[str]:
        """How often each way was taken so far."""
        counts = Counter(spills=self._spills)
        for node in self._cluster.nodes.values():
            with closing(HTTPConnection(node.host, int(node.settings[METRICS_PORT]), timeout=60)) as connection:
                connection.request("GET", "/metrics")
                families = text_string_to_metric_families(connection.getresponse().read().decode())
            for sample in (sample for family in families for sample in family.samples):
                if sample.name in WAYS and sample.labels.get("way") != "rows":
                    counts[WAYS[sample.name]] += int(sample.value)
        return counts


@contextmanager
def large_ways(folder: Path) -> Iterator[LargeWays]:
    """Start the cluster, and compare its replicas at the end."""
    cluster = ClusterProcesses(folder, settings=SETTINGS)
    try:
        for processes in PROCESSES:
            cluster.settings = cluster.settings | {METRICS_PORT: str(free_port())}
            cluster.add("--processes", str(processes))
        cluster.until(lambda status: len(status["nodes"]) == sum(PROCESSES))
        yield LargeWays(cluster)
        cluster.verify()
    finally:
        cluster.kill()


@contextmanager
def searched() -> Iterator[dict[str, str]]:
    """A database for a long search, which ends by printing its limits and the ways that it has taken."""
    with TemporaryDirectory() as folder, large_ways(Path(folder)) as cluster:
        with cluster.database() as dsns:
            yield dsns
        print(f"-- With --large-ways and {limits.VARIABLE}={CHOICE}: {dict(cluster.taken())}")


@contextmanager
def compared(gateway: str | None) -> Iterator[tuple[str, str]]:
    """The connection strings of a new PostgreSQL, and of a gateway, or else of an ordinary node."""
    with ExitStack() as stack:
        stack.callback((postgres := start_postgres()).stop)
        if gateway:
            yield postgres.dsn, stack.enter_context(searched())[gateway]
        else:
            stack.callback((node := start_shardforge()).stop)
            yield postgres.dsn, node.dsn
            if limits.CHOICE:
                print(f"-- With {limits.VARIABLE}={limits.CHOICE}")
