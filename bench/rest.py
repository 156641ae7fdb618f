"""Three nodes with many idle shards: their processor time, and how soon they take writes after a kill."""

from __future__ import annotations

import json
import statistics
import sys
import time
from bisect import bisect_right
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count
from typing import Any

import psycopg

from bench.options import parse
from bench.report import keep
from bench.servers import Node, Running, Servers, idle_percents, started_nodes
from shardforge.cli.remote import Remote
from shardforge.encoding.keys import colocated_boundary, hash16_of
from shardforge.sql.types import oids

ASK_SECONDS = 30
SPLITS_AT_ONCE = 4
VAIN_ROUNDS_MAX = 30
CALM_SECONDS = 15
SETTLE_SECONDS_MAX = 180
WRITERS = 8

Connection = psycopg.Connection[tuple[Any, ...]]


def status_at(node: Node) -> dict[str, Any]:
    return json.loads(Remote(node.address).ask("status", b"", ASK_SECONDS))


def data_shards(node: Running) -> list[dict[str, Any]]:
    """The status of each shard but the meta shard, in key order."""
    shards = status_at(node)["shards"]
    return sorted((shard for shard in shards if shard["id"]), key=lambda shard: shard["start"])


def boundaries_of(shards: int) -> list[bytes]:
    """The keys that divide the hashes of shard keys evenly."""
    return [colocated_boundary((number << 16) // shards) for number in range(1, shards)]


def rows_of(shards: int) -> list[int]:
    """A shard key for each of those shards, in key order."""
    boundaries, keys = boundaries_of(shards), count()
    found: dict[int, int] = {}
    while len(found) < shards:
        key = next(keys)
        found.setdefault(bisect_right(boundaries, colocated_boundary(hash16_of((key,), (oids.INT4,)))), key)
    return [found[place] for place in range(shards)]


def divide(node: Running, shards: int) -> None:
    """Halve the shards in rounds. One whose leader changes refuses that, and is asked again in the next round."""
    boundaries, vain_rounds = boundaries_of(shards), 0
    with ThreadPoolExecutor(SPLITS_AT_ONCE) as pool:
        while len(present := data_shards(node)) < shards:
            splits = []
            for shard in present:
                if inside := [key for key in boundaries if shard["start"] < key.hex() < shard["end"]]:
                    body = shard["id"], inside[len(inside) // 2]
                    splits.append(pool.submit(node.ask, "shard.split", body, ASK_SECONDS))
            errors = [split.exception() for split in splits]
            if all(errors):
                vain_rounds += 1
                if vain_rounds > VAIN_ROUNDS_MAX:
                    sys.exit(f"{len(present)} shards are not split further: {errors[:1]}")
                time.sleep(1)


def settle(node: Running) -> None:
    """Wait until no data shard has had a new leader or a new entry for a while."""
    end, before = time.monotonic() + SETTLE_SECONDS_MAX, None
    while (now := [(shard["leader"], shard["last"]) for shard in data_shards(node)]) != before:
        if time.monotonic() > end:
            print(f"the shards are still at work after {SETTLE_SECONDS_MAX} s", flush=True)
            return
        before = now
        time.sleep(CALM_SECONDS)


def write_all(connection: Connection) -> float:
    """The seconds that one transaction takes to change every row."""
    began = time.monotonic()
    connection.execute("UPDATE t SET v = v + 1")
    return time.monotonic() - began


def write_one(connection: Connection, key: int) -> float:
    """Change one row, and return when that was done."""
    if connection.execute("UPDATE t SET v = v + 1 WHERE id = %s", [key]).rowcount != 1:
        sys.exit(f"row {key} is lost")
    return time.monotonic()


def kill_and_write(three: Servers, rows: list[int]) -> float:
    """Kill the controller, and return the longest wait of other nodes' writes to old and new shards that it led."""
    [controller] = [node for node in status_at(three[0])["nodes"] if node["serving"]]
    [victim] = [node for node in three if controller["address"].endswith(f":{node.port}")]
    others = [node for node in three if node is not victim]
    shards = zip(data_shards(victim), rows, strict=True)
    led = sorted((shard["id"], row) for shard, row in shards if shard["leader"] == controller["id"])
    if not led:
        sys.exit("the controller leads no data shard")
    keys = {led[writer * (len(led) - 1) // (WRITERS - 1)][1] for writer in range(WRITERS)}
    with ExitStack() as stack, ThreadPoolExecutor(WRITERS) as pool:
        clients = [stack.enter_context(others[n % 2].connect()) for n in range(len(keys))]
        killed = time.monotonic()
        victim.process.kill()
        waits = [done - killed for done in pool.map(write_one, clients, keys)]
        print(f"after kill -9 of the controller, which led {len(led)} shards:")
        print(f"  one row in each of {len(keys)}: median {statistics.median(waits):.2f} s, slowest {max(waits):.2f} s")
        print(f"  then a write to all shards: {write_all(clients[0]):.2f} s", flush=True)
    return max(waits)


def fill(three: Servers, rows: list[int]) -> None:
    """Make a shard for each row, and a table with these rows."""
    began = time.monotonic()
    divide(three[0], len(rows))
    print(f"{len(rows)} shards are made in {time.monotonic() - began:.0f} s", flush=True)
    settle(three[0])
    with three[1].connect() as connection:
        connection.execute("CREATE TABLE t (id int PRIMARY KEY, v int) WITH (shard_key = 'id')")
        connection.execute("INSERT INTO t SELECT unnest(%s::int[]), 0", [rows])
        print(f"a write to all shards: {write_all(connection):.2f} s", flush=True)


def main() -> None:
    options = parse(__doc__, shards=300, seconds=60.0)
    with started_nodes(3) as cluster:
        rows, three = rows_of(options.shards), cluster.running
        fill(three, rows)
        settle(three[0])
        shares = idle_percents(three, options.seconds)
        print(f"at rest: {sum(shares):.1f} % of a core, by node {shares}", flush=True)
        keep("rest", {"percent of a core": sum(shares), "slowest write, s": kill_and_write(three, rows)})
