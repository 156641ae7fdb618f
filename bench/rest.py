"""Three nodes with many idle shards: their processor time, and how soon all shards take writes after a kill.

python -m bench.rest --shards 300
"""

from __future__ import annotations

import argparse
import time
from collections import Counter

import msgspec
import psycopg

from bench.clusters import Three, status_of, three_shardforge
from shardforge.cli.remote import Remote
from shardforge.errors import ConsensusError

SETTLE_SECONDS = 20
SPLIT_SECONDS = 30
AGAIN_SECONDS = 0.2
ROWS_A_SHARD = 4


def fill(three: Three, shards: int) -> None:
    """Make a table, and split its shards in turn until there are so many."""
    with psycopg.connect(three.front.dsn, autocommit=True) as connection:
        connection.execute("CREATE TABLE t (id int PRIMARY KEY, v int)")
        connection.execute("INSERT INTO t SELECT generate_series(1, %s::int), 0", [ROWS_A_SHARD * shards])
    remote, line = Remote(f"127.0.0.1:{three.front.port}"), [1]
    while len(line) < shards:
        line = [*line[1:], line[0], split(remote, line[0])]


def split(remote: Remote, shard: int) -> int:
    """Split a shard, and return the new one. A shard refuses that for a moment while its leader changes."""
    end = time.monotonic() + SPLIT_SECONDS
    while True:
        try:
            child = remote.ask("shard.split", msgspec.msgpack.encode((shard, b"")), SPLIT_SECONDS)
            return msgspec.msgpack.decode(child, type=int)
        except ConsensusError:
            if time.monotonic() > end:
                raise
            time.sleep(AGAIN_SECONDS)


def at_rest(three: Three, seconds: float) -> list[float]:
    """The percent of a core that each node takes."""
    before = three.cpu_seconds()
    time.sleep(seconds)
    return [round(100 * (now - then) / seconds, 1) for now, then in zip(three.cpu_seconds(), before, strict=True)]


def write_all(connection: psycopg.Connection[tuple[object, ...]]) -> float:
    """The seconds that one transaction takes to change every row."""
    began = time.monotonic()
    connection.execute("UPDATE t SET v = v + 1")
    return time.monotonic() - began


def main() -> None:
    """Measure, and print the figures."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--shards", type=int, default=300)
    parser.add_argument("--seconds", type=float, default=20)
    options = parser.parse_args()
    three = three_shardforge()
    try:
        fill(three, options.shards)
        with psycopg.connect(three.members[1].dsn, autocommit=True) as connection:
            print(f"a write to all shards: {write_all(connection):.2f} s", flush=True)
            time.sleep(SETTLE_SECONDS)
            shares = at_rest(three, options.seconds)
            print(f"at rest: {sum(shares):.1f} % of a core, by node {shares}", flush=True)
            led = Counter(shard["leader"] for shard in status_of(three.front)["shards"])
            three.front.process.kill()
            print(f"the same write after a kill of the leader of {led[1]} shards: {write_all(connection):.2f} s")
    finally:
        three.stop()


if __name__ == "__main__":
    main()
