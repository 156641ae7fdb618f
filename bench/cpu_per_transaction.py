"""The processor time that one pgbench transaction costs a node, without sockets: what is left when the network is free.

Clients are `Connection`s over transports that answer at once; the log is synced to disk as ever. What is measured is
the time of the whole process, every thread, so neither a slow disk nor other programs change the figure; the best of
the rounds counts.
"""

from __future__ import annotations

import asyncio
import cProfile
import gc
import pstats
import random
import shutil
import struct
import tempfile
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import uvloop

from bench.options import Options, parse
from shardforge.adapters.clock import SystemClock
from shardforge.config import Config
from shardforge.node import Node
from shardforge.node.environment import Environment
from shardforge.scheduler import yielding
from shardforge.scheduler.slices import Scheduler
from shardforge.sql.session.session import Session

SCALE = 5
ACCOUNTS = 20_000
"""Fewer than the caches hold: with many more, most reads are of RocksDB."""

TABLES = f"""
CREATE TABLE pgbench_branches (bid int PRIMARY KEY, bbalance int, filler char(88));
CREATE TABLE pgbench_tellers (tid int PRIMARY KEY, bid int, tbalance int, filler char(84));
CREATE TABLE pgbench_accounts (aid int PRIMARY KEY, bid int, abalance int, filler char(84));
CREATE TABLE pgbench_history (tid int, bid int, aid int, delta int, mtime timestamp, filler char(22));
INSERT INTO pgbench_branches SELECT g, 0, '' FROM generate_series(1, {SCALE}) g;
INSERT INTO pgbench_tellers SELECT g, (g - 1) / 10 + 1, 0, '' FROM generate_series(1, {10 * SCALE}) g;
"""
FILL_ACCOUNTS = "INSERT INTO pgbench_accounts SELECT g, 1, 0, '' FROM generate_series({low}, {high}) g"
FILLED_AT_ONCE = 100_000

UPDATE_ACCOUNT = "UPDATE pgbench_accounts SET abalance = abalance + {delta} WHERE aid = {aid};"
READ_ACCOUNT = "SELECT abalance FROM pgbench_accounts WHERE aid = {aid};"
UPDATE_TELLER = "UPDATE pgbench_tellers SET tbalance = tbalance + {delta} WHERE tid = {tid};"
UPDATE_BRANCH = "UPDATE pgbench_branches SET bbalance = bbalance + {delta} WHERE bid = {bid};"
INSERT_HISTORY = (
    "INSERT INTO pgbench_history (tid, bid, aid, delta, mtime)"
    " VALUES ({tid}, {bid}, {aid}, {delta}, CURRENT_TIMESTAMP);"
)
WORKLOADS = {
    "select-only": [READ_ACCOUNT],
    "simple-update": ["BEGIN;", UPDATE_ACCOUNT, READ_ACCOUNT, INSERT_HISTORY, "END;"],
    "tpc-b": [
        "BEGIN;",
        UPDATE_ACCOUNT,
        READ_ACCOUNT,
        UPDATE_TELLER,
        UPDATE_BRANCH,
        INSERT_HISTORY,
        "END;",
    ],
}


def packet(kind: bytes, body: bytes) -> bytes:
    """One frontend message."""
    return kind + struct.pack("!I", len(body) + 4) + body


class Statement:
    """One statement of a script: its text with numbered parameters, and which values they take."""

    def __init__(self, number: int, template: str, mode: str) -> None:
        self.template = template
        self.mode = mode
        self.name = b"P0_%d" % number if mode == "prepared" else b""
        self.variables: list[str] = []
        text = template
        for variable in ("tid", "bid", "aid", "delta"):
            if f"{{{variable}}}" in text:
                self.variables.append(variable)
                text = text.replace(f"{{{variable}}}", f"${len(self.variables)}")
        self.parse = packet(b"P", self.name + b"\0" + text.encode() + b"\0\0\0")

    def messages(self, values: dict[str, int]) -> bytes:
        """What pgbench sends for one execution."""
        if self.mode == "simple":
            return packet(b"Q", self.template.format(**values).encode() + b"\0")
        arguments = [str(values[variable]).encode() for variable in self.variables]
        bind = b"\0" + self.name + b"\0" + struct.pack("!hh", 0, len(arguments))
        for argument in arguments:
            bind += struct.pack("!i", len(argument)) + argument
        sent = packet(b"B", bind + b"\0\0") + packet(b"D", b"P\0") + packet(b"E", b"\0" * 5)
        sent += packet(b"S", b"")
        return sent if self.mode == "prepared" else self.parse + sent


class Client(asyncio.Transport):
    """One client of a node: sends the next statement when it has been told that the last one is done."""

    def __init__(self, node: Node, script: list[Statement], accounts: int, seed: int) -> None:
        super().__init__()
        self._accounts = accounts
        self._script = script
        self._random = random.Random(seed)
        self._left: Iterator[bytes] = iter(())
        self._loop = asyncio.get_running_loop()
        self._done: asyncio.Future[None] | None = None
        self._sent: list[bytes] = []
        self.connection = node.server.connection(False)
        self.connection.connection_made(self)

    async def log_in(self) -> None:
        """Start up, and prepare the script's statements."""
        body = b"user\0shardforge\0database\0shardforge\0\0"
        start = struct.pack("!II", len(body) + 8, 196608) + body
        await self._answered([start])
        if self._script[0].mode == "prepared":
            await self._answered([s.parse + packet(b"S", b"") for s in self._script])

    async def run(self, messages: list[bytes]) -> None:
        """Send what `transactions` made."""
        await self._answered(messages)

    def transactions(self, count: int) -> list[bytes]:
        """What pgbench sends for `count` runs of the script."""
        draw = self._random.randint
        sent = []
        for _ in range(count):
            values = {
                "aid": draw(1, self._accounts),
                "bid": draw(1, SCALE),
                "tid": draw(1, 10 * SCALE),
                "delta": draw(-5000, 5000),
            }
            sent += [statement.messages(values) for statement in self._script]
        return sent

    async def _answered(self, messages: list[bytes]) -> None:
        self._left = iter(messages)
        self._done = self._loop.create_future()
        self._send()
        await self._done

    def _send(self) -> None:
        following = next(self._left, None)
        if following is not None:
            self.connection.data_received(following)
        elif self._done is not None:
            self._done.set_result(None)

    # ---- the transport's side

    def write(self, data: Any) -> None:
        """The server answers."""
        if data[:1] == b"E" and self._done is not None and not self._done.done():
            self._done.set_exception(AssertionError(bytes(data)))
        elif data[-6:-1] == b"Z\0\0\0\5":
            self._loop.call_soon(self._send)

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """An address of this machine, so that no password is asked for."""
        return ("127.0.0.1", 1) if name == "peername" else default

    def is_closing(self) -> bool:
        """Never."""
        return False

    def close(self) -> None:
        """Nothing is held."""

    def abort(self) -> None:
        """Nothing is held."""

    def pause_reading(self) -> None:
        """One statement at a time is on its way."""

    def resume_reading(self) -> None:
        """One statement at a time is on its way."""


async def measure(node: Node, workload: str, options: Options) -> float:
    """Microseconds of processor time for each transaction, in the best round."""
    script = [Statement(n, text, options.mode) for n, text in enumerate(WORKLOADS[workload])]
    clients = [Client(node, script, options.accounts, seed) for seed in range(options.clients)]
    for client in clients:
        await client.log_in()
    each = options.count // options.clients

    async def run_all(count: int, profile: cProfile.Profile | None = None) -> float:
        scripts = [client.transactions(count) for client in clients]
        begun = time.process_time()
        if profile is not None:
            profile.enable()
        await asyncio.gather(*[client.run(sent) for client, sent in zip(clients, scripts, strict=True)])
        if profile is not None:
            profile.disable()
        return (time.process_time() - begun) / (count * len(clients)) * 1e6

    await run_all(each // 4 + 1)
    best = min([await run_all(each) for _ in range(options.rounds)])
    if options.profile:
        profile = cProfile.Profile()
        await run_all(each, profile)
        pstats.Stats(profile).sort_stats("tottime").print_stats(options.profile)
    return best


async def measure_all(options: Options) -> None:
    """Fill the tables and measure each workload."""
    yielding.use(Scheduler(time.perf_counter, collects=True), everywhere=True)  # as the server does
    folder = Path(tempfile.mkdtemp(prefix="shardforge-cpu-"))
    config = Config()
    node = Node(
        replace(
            config,
            cluster=replace(config.cluster, bind_address="127.0.0.1:0", data_directory=str(folder / "data")),
            storage=replace(config.storage, engine=options.engine),
        ),
        Environment(clock=SystemClock(time.time_ns)),  # as the server has it
    )
    await node.start()
    try:
        assert node.instance is not None, "running"
        session = Session(node.instance, user="shardforge", database="shardforge")
        for statement in filter(str.strip, TABLES.split(";")):
            await session.execute(statement)
        for low in range(1, options.accounts + 1, FILLED_AT_ONCE):
            high = min(low + FILLED_AT_ONCE - 1, options.accounts)
            await session.execute(FILL_ACCOUNTS.format(low=low, high=high))
        await session.close()
        # Until the large commit is resolved, readers take its rows from its mark: the long way.
        while node.metrics()["commit_marks"]:  # noqa: ASYNC110 - another task's figure
            await asyncio.sleep(0.05)
        gc.collect()
        gc.freeze()
        gc.set_threshold(50_000, 5, 20_000)  # as the server has it
        for workload in options.workload.split(","):
            print(f"{workload:14} {await measure(node, workload, options):7.1f} us", flush=True)
    finally:
        await node.stop()
        shutil.rmtree(folder, ignore_errors=True)


def main() -> None:
    options = parse(
        __doc__,
        workload=",".join(WORKLOADS),
        clients=8,
        count=4000,
        rounds=3,
        mode=["prepared", "simple", "extended"],
        accounts=ACCOUNTS,
        engine=["rocksdb", "memory"],
        profile=0,
    )
    uvloop.run(measure_all(options))


if __name__ == "__main__":
    main()
