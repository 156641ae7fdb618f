"""Three nodes with many idle shards: their processor time, and how soon they take writes after a kill.

python -m bench.rest --shards 300
"""

from __future__ import annotations

import argparse
import json
import statistics
import sys
import time
from bisect import bisect_right
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count
from typing import Any

import msgspec
import psycopg

from bench.clusters import Three, three_shardforge
from bench.servers import Running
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


def ask(node: Running, method: str, body: bytes = b"") -> bytes:
    """Put a request as the command line does, without the seconds that it takes to start."""
    return Remote(f"127.0.0.1:{node.port}").ask(method, body, ASK_SECONDS)


def data_shards(node: Running) -> list[dict[str, Any]]:
    """The status of each shard but the meta shard, in key order."""
    shards = json.loads(ask(node, "status"))["shards"]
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
                    body = msgspec.msgpack.encode((shard["id"], inside[len(inside) // 2]))
                    splits.append(pool.submit(ask, node, "shard.split", body))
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


def at_rest(three: Three, seconds: float) -> list[float]:
    """The percent of a core that each node takes."""
    before = three.cpu_seconds()
    time.sleep(seconds)
    return [round(100 * (now - then) / seconds, 1) for now, then in zip(three.cpu_seconds(), before, strict=True)]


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


def kill_and_write(three: Three, rows: list[int]) -> None:
    """Kill the controller. Clients of the other nodes then write to shards that it led, both old and new ones."""
    [controller] = [node for node in json.loads(ask(three.front, "status"))["nodes"] if node["serving"]]
    [victim] = [node for node in three.members if controller["address"].endswith(f":{node.port}")]
    others = [node for node in three.members if node is not victim]
    shards = zip(data_shards(victim), rows, strict=True)
    led = sorted((shard["id"], row) for shard, row in shards if shard["leader"] == controller["id"])
    if not led:
        sys.exit("the controller leads no data shard")
    keys = {led[writer * (len(led) - 1) // (WRITERS - 1)][1] for writer in range(WRITERS)}
    with ExitStack() as stack, ThreadPoolExecutor(WRITERS) as pool:
        clients = [stack.enter_context(psycopg.connect(others[n % 2].dsn, autocommit=True)) for n in range(len(keys))]
        killed = time.monotonic()
        victim.process.kill()
        waits = [done - killed for done in pool.map(write_one, clients, keys)]
        print(f"after kill -9 of the controller, which led {len(led)} shards:")
        print(f"  one row in each of {len(keys)}: median {statistics.median(waits):.2f} s, slowest {max(waits):.2f} s")
        print(f"  then a write to all shards: {write_all(clients[0]):.2f} s", flush=True)


def fill(three: Three, rows: list[int]) -> None:
    """Make a shard for each row, and a table with these rows."""
    began = time.monotonic()
    divide(three.front, len(rows))
    print(f"{len(rows)} shards are made in {time.monotonic() - began:.0f} s", flush=True)
    settle(three.front)
    with psycopg.connect(three.members[1].dsn, autocommit=True) as connection:
        connection.execute("CREATE TABLE t (id int PRIMARY KEY, v int) WITH (shard_key = 'id')")
        connection.execute("INSERT INTO t SELECT unnest(%s::int[]), 0", [rows])
        print(f"a write to all shards: {write_all(connection):.2f} s", flush=True)


def main() -> None:
    """Measure, and print the figures."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--shards", type=int, default=300)
    parser.add_argument("--seconds", type=float, default=60)
    options = parser.parse_args()
    rows, three = rows_of(options.shards), three_shardforge()
    try:
        fill(three, rows)
        settle(three.front)
        shares = at_rest(three, options.seconds)
        print(f"at rest: {sum(shares):.1f} % of a core, by node {shares}", flush=True)
        kill_and_write(three, rows)
    finally:
        three.stop()


if __name__ == "__main__":
    main()
