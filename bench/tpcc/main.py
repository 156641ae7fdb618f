"""TPC-C on ShardForge (one node, three nodes) and PostgreSQL (alone, with two synchronous standbys), in one run.

Each server is loaded, warmed up, measured, and asked for the twelve consistency conditions, one after the other, all
other servers stopped. Without `--thinking` the terminals never pause, which the specification does not allow of a
published result: figures are for comparison only. `--dsn` measures a server that runs already, and has no such tables.

With `--no-shard-keys` the tables are those of an unchanged application, and the cluster has to spread them by itself.
Of machines with several `--processes` it prints each one's share of the processor time in the last minute.
"""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from random import Random

import asyncpg
import uvloop

from bench.options import Options, parse
from bench.report import keep
from bench.servers import Running, cpu_seconds, postgres_folder, started_nodes, started_postgres
from bench.tpcc.consistency import broken_conditions
from bench.tpcc.loading import load
from bench.tpcc.results import KINDS, Results
from bench.tpcc.schema import Connection, Scale
from bench.tpcc.spread import Spread, last_minute
from bench.tpcc.terminals import TERMINALS_A_WAREHOUSE, Load, run

SERVERS = ("postgres", "shardforge", "postgres-sync", "shardforge-three")
PEER_OF = {"shardforge": "postgres", "shardforge-three": "postgres-sync"}


@dataclass(frozen=True)
class Setup:
    """How the tables are made, and the processes of each ShardForge machine."""

    foreign_keys: bool
    shard_keys: bool
    processes: int


@dataclass
class Measured:
    """One server's figures."""

    results: Results
    load_seconds: float
    server_cpu_seconds: float | None
    broken: dict[int, str]
    spread: Spread | None

    @property
    def tpmc_a_core(self) -> float | None:
        """tpmC for each processor that the servers kept busy, all nodes counted."""
        if not self.server_cpu_seconds:
            return None
        return self.results.tpmc / (self.server_cpu_seconds / self.results.seconds)

    def figures(self) -> dict[str, object]:
        """For a file."""
        results = self.results
        return {
            "tpmC": round(results.tpmc, 1),
            "tpmC per core": self.tpmc_a_core and round(self.tpmc_a_core, 1),
            "90th percentile, ms": {kind: round(results.percentile_ms(kind), 1) for kind in KINDS},
            "transactions": results.transactions,
            "rolled back": results.rolled_back,
            "repeated": dict(results.retries),
            "errors": dict(results.errors),
            "conditions broken": self.broken,
            "load, s": round(self.load_seconds, 1),
            "client CPU, s": round(results.client_cpu_seconds, 1),
            "shares of the processes": self.spread and self.spread.shares,
        }


def main() -> None:
    options = _options()
    scale = Scale(options.warehouses, options.items, options.customers)
    terminals = options.terminals or scale.warehouses * TERMINALS_A_WAREHOUSE
    load_ = Load(options.seconds, terminals, options.warmup, options.thinking, options.isolation, options.seed)
    setup = Setup(options.foreign_keys, not options.no_shard_keys, options.processes)
    measured: dict[str, Measured] = {}
    if options.dsn:
        measured["server"] = uvloop.run(_measured(options.dsn, [], scale, load_, setup))
        _print("server", measured["server"])
    else:
        for name in options.servers.split(","):
            if name.startswith("postgres") and postgres_folder() is None:
                print("PostgreSQL's server programs are not installed: left out")
                continue
            measured[name] = _on(name, scale, load_, setup)
            _print(name, measured[name])
    _print_ratios(measured)
    document = {"scale": str(scale), "load": str(load_), "setup": str(setup)}
    document |= {name: found.figures() for name, found in measured.items()}
    keep("tpcc", document)
    if any(found.broken or found.results.errors for found in measured.values()):
        sys.exit("a condition is broken, or there were errors")


def _options() -> Options:
    return parse(
        __doc__,
        warehouses=2,
        items=100_000,
        customers=(3_000, "a district"),
        seconds=60.0,
        warmup=5.0,
        terminals=(0, "default: ten a warehouse"),
        thinking=(False, "keying and thinking times"),
        isolation=["read_committed", "repeatable_read", "serializable"],
        foreign_keys=(False, "have the server check references"),
        no_shard_keys=(False, "make the tables as for PostgreSQL"),
        processes=(1, "of each ShardForge machine"),
        servers=",".join(SERVERS),
        dsn=("", "postgresql://user@host:port/database"),
        seed=1,
    )


def _on(name: str, scale: Scale, load_: Load, setup: Setup) -> Measured:
    """Start a server, or several, measure, and stop."""
    count = 1 if name in ("postgres", "shardforge") else 3
    with ExitStack() as stack:
        if name.startswith("postgres"):
            members = stack.enter_context(started_postgres(count))
        else:
            settings = {"SHARDFORGE_CLUSTER_PROCESSES": str(setup.processes)}
            cluster = stack.enter_context(started_nodes(count, settings=settings))
            # Clients that came earlier would stay with the first processes.
            cluster.until(lambda status: sum(node["alive"] for node in status["nodes"]) == count * setup.processes)
            members = cluster.running
        url = f"postgresql://shardforge@127.0.0.1:{members[0].port}/shardforge"
        return uvloop.run(_measured(url, members, scale, load_, setup))


async def _measured(url: str, members: Sequence[Running], scale: Scale, load_: Load, setup: Setup) -> Measured:
    async def connect() -> Connection:
        return await asyncpg.connect(url)

    spreads = setup.processes > 1 and any(member.name == "ShardForge" for member in members)
    connection = await connect()
    begun = time.monotonic()
    constant = await load(
        connection, scale, Random(load_.seed), foreign_keys=setup.foreign_keys, shard_keys=setup.shard_keys
    )
    load_seconds = time.monotonic() - begun
    loaded_broken = await broken_conditions(connection, scale)
    if loaded_broken:
        sys.exit(f"the rows that were loaded are not right: {loaded_broken}")
    running = asyncio.create_task(run(connect, scale, load_, constant))
    await asyncio.sleep(load_.warmup_seconds)
    before = await asyncio.to_thread(cpu_seconds, members)
    spread = await (last_minute(members, load_.seconds) if spreads else asyncio.sleep(load_.seconds))
    used = await asyncio.to_thread(cpu_seconds, members) - before
    results = await running
    broken = await broken_conditions(connection, scale)
    await connection.close()
    return Measured(results, load_seconds, used or None, broken, spread)


def _print(name: str, measured: Measured) -> None:
    print(f"{name}: loaded in {measured.load_seconds:.0f} s")
    print("\n".join(measured.results.lines()))
    if measured.tpmc_a_core is not None:
        print(f"  servers {measured.server_cpu_seconds:.1f} CPU s; tpmC per core {measured.tpmc_a_core:,.0f}")
    if measured.spread is not None:
        print("\n".join(measured.spread.lines()))
    if measured.broken:
        print(f"  CONDITIONS BROKEN: {measured.broken}", flush=True)
    else:
        print("  all 12 consistency conditions hold", flush=True)


def _print_ratios(measured: dict[str, Measured]) -> None:
    for name, peer in PEER_OF.items():
        if name not in measured or peer not in measured:
            continue
        ours, theirs = measured[name], measured[peer]
        ratios = [f"tpmC {ours.results.tpmc / theirs.results.tpmc:.2f}"]
        if ours.tpmc_a_core and theirs.tpmc_a_core:
            ratios.append(f"tpmC per core {ours.tpmc_a_core / theirs.tpmc_a_core:.2f}")
        ratios += [
            f"{kind} {ours.results.percentile_ms(kind) / theirs.results.percentile_ms(kind):.2f}"
            for kind in KINDS
            if theirs.results.percentile_ms(kind)
        ]
        print(f"{name} / {peer}: {', '.join(ratios)}")
