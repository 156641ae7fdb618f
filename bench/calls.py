"""The processor time of one call between two nodes, at the node that asks and at the one that answers.

First a call that is answered with as many bytes as it brings, then the read of one key of a shard that the other node
leads. Each side is a process of its own, and only their processor time counts, so other programs hardly change it.
"""

from __future__ import annotations

import asyncio
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable

import uvloop

from bench.options import Options, parse
from shardforge.cluster.members import member_key
from shardforge.config import load
from shardforge.ids import INFINITY, NodeId
from shardforge.node import Node
from shardforge.shard.calls.reads import ReadKeys

ANSWERER = NodeId(1)
KEY = member_key(ANSWERER)
"""A row of the meta shard, which no load draws to the node that asks."""
FLAGS = {("cluster", "bind_address"): "127.0.0.1:0", ("storage", "engine"): "memory", ("replication", "factor"): 1}
BODY = bytes(60)
ROUNDS = 3


async def answer() -> None:
    """The node that answers: prints its port, and ends with its input."""
    node = Node(load(flags=FLAGS))
    await node.start()
    network = node.peering.network
    network.serve("echo", lambda _, body: body)
    network.serve("processor time", lambda _node, _body: repr(time.process_time()).encode())
    print(node.address[1], flush=True)
    await asyncio.get_running_loop().run_in_executor(None, sys.stdin.read)
    await node.stop()


async def ask(port: int, options: Options) -> None:
    """The node that asks, and prints the figures."""
    node = Node(load(flags=FLAGS), seeds=[f"127.0.0.1:{port}"])
    await node.start()
    await node.sessions.serving()
    access = node.services.client
    network = access.network

    async def processor_times() -> tuple[float, float]:
        return time.process_time(), float(await network.call(ANSWERER, "processor time", b""))

    async def measure(once: Callable[[], Awaitable[object]], under_way: int) -> tuple[float, float]:
        async def repeat() -> None:
            for _ in range(options.count // under_way):
                await once()

        before = await processor_times()
        await asyncio.gather(*(repeat() for _ in range(under_way)))
        after = await processor_times()
        here, there = (1e6 * (b - a) / options.count for a, b in zip(before, after, strict=True))
        return here, there

    kinds: dict[str, Callable[[], Awaitable[object]]] = {
        "a call": lambda: network.call(ANSWERER, "echo", BODY),
        "a read of one key": lambda: access.ask_at(KEY, ReadKeys((KEY,), INFINITY)),
    }
    for name, once in kinds.items():
        for under_way in map(int, options.under_way.split(",")):
            here, there = min([await measure(once, under_way) for _ in range(ROUNDS)], key=sum)
            print(f"{name}, {under_way:3} under way: asker {here:5.1f} us, answerer {there:5.1f} us", flush=True)
    await node.stop()


def main() -> None:
    options = parse(__doc__, count=16_000, under_way="4,16,64", answer=(False, "be the other side"))
    if options.answer:
        uvloop.run(answer())
        return
    command = [sys.executable, "-m", "bench", "calls", "--answer"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as other:
        assert other.stdout is not None, "a pipe"
        uvloop.run(ask(int(other.stdout.readline()), options))
        other.communicate()
