"""A scan of a shard that another node leads, with a condition that is evaluated there and with one that is not.

Four nodes; the shard with the rows is moved off the client's node. Two conditions that one row in a
thousand passes: a comparison, which the shard's node evaluates, and a cast to text, for which all rows are sent.
Printed are the median time of a count, and the processor time that it takes of the client's node and of the others.
"""

from __future__ import annotations

import time
from functools import partial

from bench.options import parse
from bench.report import Report
from bench.servers import Nodes, Running, started_nodes
from shardforge.cli.processes import data_shards

NODES = 4
UNITS = ("ms", "CPU ms of the client's node", "CPU ms of the others")
CONDITIONS = {"all rows are sent": "a::text = '5'", "those that pass": "a = 5"}


def main() -> None:
    options = parse(__doc__, rows=100_000, rounds=5)
    with started_nodes(1, settings={"SHARDFORGE_SHARDING_REST_SEC": "600"}) as cluster:  # or the shard soon moves back
        cluster.nodes[1].execute(
            "CREATE TABLE t (id int PRIMARY KEY, a int, s text)",
            f"INSERT INTO t SELECT i, i % 1000, repeat('x', 100) FROM generate_series(1, {options.rows}) i",
        )
        cluster.grow(NODES)
        count = partial(_counted, cluster.running, _move(cluster) - 1, rows=options.rows)
        rounds = [list(map(count, CONDITIONS.values())) for _ in range(options.rounds)]
        Report("elsewhere", list(CONDITIONS)).several("count", UNITS, rounds)


def _move(cluster: Nodes) -> int:
    """Move the shard off the controller, which becomes the client's node. Return its number."""
    status = cluster.settle()
    [shard], serving = data_shards(status), status["serving_node"]
    if serving in shard["voters"]:
        [spare] = cluster.nodes.keys() - shard["voters"]
        cluster.nodes[1].ask("shard.move", (shard["id"], serving, spare), 120)
    cluster.until(lambda status: data_shards(status)[0]["leader"] not in (None, 0, serving))
    return serving


def _counted(nodes: list[Running], serving: int, condition: str, rows: int) -> list[float]:
    """Milliseconds of a count, of the client's node's processor time and of the other nodes'."""
    before = [node.cpu_seconds() for node in nodes]
    with nodes[serving].connect() as connection:
        began = time.perf_counter()
        [(found,)] = connection.execute(f"SELECT count(*) FROM t WHERE {condition}").fetchall()
        elapsed = time.perf_counter() - began
    assert found == rows // 1000, found
    spent = [node.cpu_seconds() - was for node, was in zip(nodes, before, strict=True)]
    return [1000 * figure for figure in (elapsed, spent[serving], sum(spent) - spent[serving])]
