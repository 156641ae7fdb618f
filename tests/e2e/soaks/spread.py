"""Shards that split and spread over nodes that join, while clients read and write. Faults fall amid the moves."""

from __future__ import annotations

import random
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Any

import psycopg

from shardforge.cli.processes import Status
from shardforge.cluster.placement import META_VOTERS
from tests.e2e.client import Connection, insist, longest_pause, row
from tests.e2e.soaks.faults import Strike
from tests.e2e.soaks.runner import Workload

VOTERS, JOINING = 3, 2
BATCH, LOADERS = 5_000, 2
ACCOUNTS = 200
"""Rows, spread over all shards, between which amounts move."""
SECONDS_MAX = 600.0
LASTING_SECONDS = 12.0
"""When nothing is split or moved for so long, it has come to its end."""


def _is_changing(shard: dict[str, Any]) -> bool:
    return bool(shard["voters_outgoing"] or shard["learners"])


def _held(status: Status) -> list[int]:
    """The bytes on each node that is alive."""
    alive = [node["id"] for node in status["nodes"] if node["alive"]]
    return [sum(shard["bytes"] for shard in status["shards"] if node in shard["voters"]) for node in alive]


def _is_spread(status: Status, threshold: float) -> bool:
    """Whether every shard has its voters and nothing else, and no node's bytes are farther from the mean."""
    if not status["serving_node"] or status["under_replicated_shards"] or status["unavailable_shards"]:
        return False
    of_meta = META_VOTERS if len(status["nodes"]) >= META_VOTERS else VOTERS
    if any(_is_changing(one) or len(one["voters"]) != (VOTERS if one["id"] else of_meta) for one in status["shards"]):
        return False
    mean = sum(held := _held(status)) / len(held)
    return all(abs(size - mean) <= threshold * mean for size in held)


class Spread(Workload):
    """A table of `size` rows. One client moves amounts between its shards, and another one sums them up."""

    def begin(self) -> None:
        self.cluster.patience_seconds = SECONDS_MAX
        self._rows = self.run.soak.size
        self._accounts = [1 + number * self._rows // ACCOUNTS for number in range(ACCOUNTS)]
        self._sent, self._acknowledged = 0, set[int]()
        self.run.execute("CREATE TABLE IF NOT EXISTS trickle (id int PRIMARY KEY)")
        self.run.execute("CREATE TABLE IF NOT EXISTS big (id int PRIMARY KEY, amount int, pad text)")
        with ThreadPoolExecutor(LOADERS) as pool:
            copies = [partial(self._copy, first) for first in range(1, self._rows + 1, BATCH)]
            list(pool.map(partial(insist, self.cluster), copies))
        self.run.say(f"{self._rows} rows are loaded")
        self._mover, self._reader = self.run.start_client(self._move), self.run.start_client(self._sum)
        for _ in range(JOINING):
            self.cluster.add()

    def _copy(self, first: int, connection: Connection) -> None:
        """The rows are there already if the answer of an earlier attempt was lost."""
        choice, numbers = random.Random(first), range(first, min(first + BATCH, self._rows + 1))
        with suppress(psycopg.errors.UniqueViolation), connection.cursor().copy("COPY big FROM STDIN") as copy:
            copy.write("".join(f"{number}\t0\t{choice.randbytes(40).hex()}\n" for number in numbers))

    def _move(self, connection: Connection) -> None:
        self._sent += 1
        source, target = sorted(self.random.sample(self._accounts, 2))
        with connection.transaction():
            connection.execute("UPDATE big SET amount = amount - 1 WHERE id = %s", (source,))
            connection.execute("UPDATE big SET amount = amount + 1 WHERE id = %s", (target,))
            connection.execute("INSERT INTO trickle VALUES (%s)", (self._sent,))
        self._acknowledged.add(self._sent)

    def _sum(self, connection: Connection) -> None:
        before = len(self._acknowledged)
        with connection.transaction():
            connection.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ READ ONLY")
            found = row(connection, "SELECT count(*), sum(amount) FROM big WHERE id = ANY(%s)", self._accounts)
            (moved,) = row(connection, "SELECT count(*) FROM trickle")
        assert found == (ACCOUNTS, 0), f"the count and the sum of the accounts are {found}"
        assert before <= moved <= self._sent, f"a read saw {moved} moves after {before} were acknowledged"

    def before(self, strike: Strike) -> None:
        self.cluster.until(lambda status: any(map(_is_changing, status["shards"])))

    def await_balance(self) -> None:
        """Return when everything is where it belongs, and stays there."""
        threshold, places, since = float(self.run.soak.settings["sharding.rebalance_threshold"]), [], 0.0

        def has_lasted(status: Status) -> bool:
            nonlocal places, since
            now = [(shard["id"], shard["voters"]) for shard in status["shards"]]
            if now != places or not _is_spread(status, threshold):
                places, since = now, time.monotonic()
            return time.monotonic() - since > LASTING_SECONDS

        held = _held(self.cluster.until(has_lasted))
        self.run.say(f"{len(places)} shards are spread, and the nodes hold {held} bytes")

    def end(self) -> None:
        self.await_balance()
        self.run.end_clients(self._mover, self._reader)
        found = insist(self.cluster, partial(row, query="SELECT count(*), sum(id), sum(amount) FROM big"))
        assert found == (self._rows, self._rows * (self._rows + 1) // 2, 0), found
        (there,) = insist(self.cluster, partial(row, query="SELECT array_agg(id) FROM trickle"))
        assert not (lost := self._acknowledged - set(there)), f"{len(lost)} moves are lost: {sorted(lost)[:10]}"
        self.run.say(f"{len(there)} writes have paused for {longest_pause(self._mover.successes):.2f} s at most")
