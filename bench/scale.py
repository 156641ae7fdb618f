"""What further nodes add: one, two and three of them on this machine, and PostgreSQL, in turn in one run.

    python -m bench.scale [--seconds 8] [--rounds 3] [--scale 2] [--clients 24] [--workloads select-only,...]
        [--processes]

The nodes run as anybody starts them: each has a replica of everything. On few cores the rates cannot tell what more
cores would give. So each load runs twice: with all clients at the leading node, and with all at the others. From what
each node's processor takes for a transaction follows how many a second they could do with a core each (`capacity`).

With `--processes`, one machine runs one, two and three processes behind one address, and the busiest of them tells the
capacity. Two unconnected nodes, each with half of the clients, show the most that a second process could add here.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import shutil
import statistics
import sys
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from random import Random

import asyncpg

from bench.clusters import await_holds, status_of
from bench.load import WORKLOADS, consistent, loaded, rate
from bench.report import Report
from bench.servers import Running, postgres_folder, start_postgres, start_shardforge
from bench.tpcc import loading, terminals
from bench.tpcc.schema import Connection, Scale

NODES = (1, 2, 3)
TPCC = Scale(warehouses=2, items=10_000, customers=300)
TPCC_SEED = 1


@dataclass
class Group:
    """Servers that hold one database together."""

    name: str
    members: list[Running]
    copies: int = 1
    """So many of the first members have a database of their own."""
    last_constant: int = 0
    """Of the last names that TPC-C was loaded with."""

    def measure(self, workload: str, clients: int, seconds: int) -> tuple[float, float]:
        """Transactions a second with all clients at the leading node, and the capacity with a core for each node."""
        leading, others = self.members[:1], self.members[1:]
        found, (own, *following) = self._costs(workload, leading, clients, seconds)
        if not others:
            return found, 1 / own
        _, (passed_on, *remote) = self._costs(workload, others, clients, seconds)
        return found, capacity(own, passed_on, max(following), max(remote), len(others))

    def _costs(self, workload: str, at: Sequence[Running], clients: int, seconds: int) -> tuple[float, list[float]]:
        """Transactions a second of clients at some of the members, and the processor time of each member for one."""
        before = [member.cpu_seconds() for member in self.members]
        if workload == "tpc-c":
            found = asyncio.run(_tpcc(at, self.last_constant, clients, seconds))
        else:
            with ThreadPoolExecutor(len(at)) as pool:
                runs = [pool.submit(rate, member, workload, clients // len(at), seconds, "prepared") for member in at]
                found = sum(run.result() for run in runs)
        taken = [member.cpu_seconds() - b for member, b in zip(self.members, before, strict=True)]
        return found, [seconds_taken / (found * seconds) for seconds_taken in taken]

    def stop(self) -> None:
        """Stop all, the first one last."""
        for member in reversed(self.members):
            member.stop()


class Machine(Group):
    """One server of several processes."""

    def measure(self, workload: str, clients: int, seconds: int) -> tuple[float, float]:
        """Transactions a second, and as many as the busiest process could take part in."""
        (server,) = self.members
        before = server.cpu_seconds_each()
        found, _ = self._costs(workload, self.members, clients, seconds)
        busiest = max(now - then for now, then in zip(server.cpu_seconds_each(), before, strict=False))
        return found, found * seconds / busiest


class Unconnected(Group):
    """Nodes that know nothing of one another."""

    def measure(self, workload: str, clients: int, seconds: int) -> tuple[float, float]:
        """Transactions a second of all, and their capacity with a core each."""
        found, costs = self._costs(workload, self.members, clients, seconds)
        return found, 1 / max(costs)


def capacity(own: float, passed_on: float, following: float, remote: float, others: int) -> float:
    """How many transactions a second a leading node and others can do together, when each has a core.

    In seconds of the processor, for one transaction: the leading node takes `own` for its own client's and `passed_on`
    for another node's client's; each other one takes `following` for the leading node's clients'. When the clients are
    spread over the others, each of these takes `remote`.
    """
    # With x at the leading node and y at all others: own * x + passed_on * y <= 1, following * x + remote * y <= 1.
    corners = [(1 / max(own, following), 0.0), (0.0, 1 / max(passed_on, remote))]
    divisor = own * remote - passed_on * following
    if divisor:
        corners.append(((remote - passed_on) / divisor, (own - following) / divisor))
    return max(x + y for x, y in corners if x >= 0 and y >= 0)


async def _tpcc(members: Sequence[Running], last_constant: int, clients: int, seconds: int) -> float:
    """Transactions a second of TPC-C's mix, by terminals that never pause."""
    turn = itertools.cycle(members)
    load = terminals.Load(seconds, clients)
    results = await terminals.run(lambda: _connect(next(turn)), TPCC, load, last_constant)
    if results.errors:
        sys.exit(f"TPC-C failed: {dict(results.errors)}")
    return sum(map(len, results.response_seconds.values())) / seconds


async def _connect(server: Running) -> Connection:
    return await asyncpg.connect(f"postgresql://{server.user}@127.0.0.1:{server.port}/shardforge")


async def _load_tpcc(server: Running) -> int:
    connection = await _connect(server)
    try:
        return await loading.load(connection, TPCC, Random(TPCC_SEED), foreign_keys=False)
    finally:
        await connection.close()


def started(nodes: int) -> Group:
    """A cluster of so many nodes."""
    group = Group(f"{nodes} nodes" if nodes > 1 else "1 node", [start_shardforge()])
    try:
        for _ in range(nodes - 1):
            first = f"127.0.0.1:{group.members[0].port}"
            group.members.append(start_shardforge(joins=[first]))
    except BaseException:
        group.stop()
        raise
    return group


def machines(groups: list[Group]) -> None:
    """Add machines of one, two and three processes, and two unconnected nodes."""
    for count in NODES:
        server = start_shardforge(settings={"SHARDFORGE_CLUSTER_PROCESSES": str(count)})
        groups.append(Machine(f"{count} processes" if count > 1 else "1 process", [server]))
    groups.append(apart := Unconnected("2 unconnected", [], copies=2))
    for _ in range(apart.copies):
        apart.members.append(start_shardforge())


def replicated(group: Group) -> None:
    """Return when each node has a replica of every shard."""
    everyone = sorted(node["id"] for node in status_of(group.members[0])["nodes"])
    await_holds(
        f"{group.name}, a replica on each",
        lambda: all(
            sorted([*shard["voters"], *shard["learners"]]) == everyone
            for shard in status_of(group.members[0])["shards"]
        ),
    )


def main() -> None:
    """Run the comparison."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=int, default=8)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--scale", type=int, default=2)
    parser.add_argument("--clients", type=int, default=24, help="of all nodes together")
    parser.add_argument("--workloads", default=",".join([*WORKLOADS, "tpc-c"]))
    parser.add_argument("--processes", action="store_true", help="processes of one machine, not nodes")
    options = parser.parse_args()
    if shutil.which("pgbench") is None:
        sys.exit("pgbench is needed (Debian: postgresql-contrib)")
    workloads = options.workloads.split(",")
    groups: list[Group] = []
    try:
        if postgres_folder() is None:
            print("PostgreSQL's server programs are not installed: left out")
        else:
            groups.append(Group("PostgreSQL", [start_postgres()]))
        one = len(groups)
        if options.processes:
            machines(groups)
        else:
            groups += [started(nodes) for nodes in NODES]
        report = Report("scale", [group.name for group in groups])
        for group in groups:
            for member in group.members[: group.copies]:
                loaded(member, options.scale)
                if "tpc-c" in workloads:
                    group.last_constant = asyncio.run(_load_tpcc(member))
        for group in groups[one:]:
            replicated(group)
        for workload in workloads:
            rounds = [
                [group.measure(workload, options.clients, options.seconds) for group in groups]
                for _ in range(options.rounds)
            ]
            for what, name in enumerate(("tx/s here", "tx/s with a core each")):
                rates = [[figures[what] for figures in each] for each in rounds]
                report.rounds(f"{workload}, {name}", rates)
                gains = [
                    statistics.median(each[at] / each[one] for each in rates) for at in range(one + 1, len(groups))
                ]
                report.note(f"{workload}, {name}, to one", [round(gain, 2) for gain in gains])
        for group in groups:
            report.note(f"{group.name}: branches = tellers, accounts = history", consistent(group.members[0]))
        report.save()
    finally:
        for group in groups:
            group.stop()


if __name__ == "__main__":
    main()
