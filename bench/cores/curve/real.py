"""Real nodes on this machine, whose traffic passes through relays that record it."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Coroutine, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any

import uvloop

from bench.cores.cluster import SETTINGS
from bench.cores.connection import Connection, Work, is_complete
from bench.cores.layout import Layout, tenant_starts
from bench.servers import Node, Nodes, free_port
from shardforge.cli.processes import Status, data_shards
from shardforge.cluster.members import Member
from shardforge.ids import NodeId
from shardforge.server.peer import codec
from shardforge.server.peer.frames import Frame, FrameReader
from shardforge.shard.state.descriptor import ShardDescriptor, Span

HOST = "127.0.0.1"
WAIT_SECONDS_MAX = 300
STILL_SECONDS = 4
"""Shards count as settled when they have stayed in their places for so long: longer than a round of balancing."""
LOOKS_MAX = 30
READ_BYTES = 1 << 18


class SocketConnection(Connection):
    def __init__(
        self, loop: asyncio.AbstractEventLoop, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        super().__init__()
        self._reader, self._writer = reader, writer
        self._loop = loop

    def close(self) -> None:
        self._loop.call_soon_threadsafe(self._writer.close)

    async def exchange(self, request: bytes) -> bytes:
        self._writer.write(request)
        answer = b""
        while not is_complete(answer):
            if not (data := await self._reader.read(READ_BYTES)):
                raise ConnectionError("a node has closed its connection")
            answer += data
        return answer


class RealCluster:
    """Its clients and relays run on one event loop in another thread, because the commands for nodes block."""

    layout: Layout

    def __init__(self, loop: asyncio.AbstractEventLoop, folders: ExitStack) -> None:
        self._frames: list[Frame] = []
        self._loop = loop
        self.nodes = Nodes(lambda _: folders.enter_context(self._relayed_node()))

    def start(self, count: int) -> None:
        """Start so many nodes, with as many shards of tenants, and let the controller spread those."""
        self.nodes.grow(count)
        for start in tenant_starts(count)[1:]:
            last = max(data_shards(self.nodes.settle()), key=lambda shard: shard["start"])
            self.nodes.running[0].ask("shard.split", (last["id"], start), WAIT_SECONDS_MAX)
        self._settled_layout()
        self.nodes.running[0].ask("shard.scatter", ("", "", ""), WAIT_SECONDS_MAX)
        self.layout = self._settled_layout()

    @property
    def serving(self) -> list[NodeId]:
        return [member.id for member in self.layout.members]

    def _relayed_node(self) -> Node:
        node, port = Node(), free_port()
        node.settings = {
            f"SHARDFORGE_{section}_{name}".upper(): str(value).lower()
            for section, keys in SETTINGS.items()
            for name, value in keys.items()
        }
        node.settings["SHARDFORGE_CLUSTER_ADVERTISE_ADDRESS"] = f"{HOST}:{port}"
        node.settings["SHARDFORGE_SHARDING_REBALANCE_THRESHOLD"] = "1"  # the simulation does not balance at all
        self._run(asyncio.start_server(partial(self._relay, node.port), HOST, port))
        return node

    async def _relay(self, port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            far_reader, far_writer = await asyncio.open_connection(HOST, port)
        except OSError:  # the node does not listen yet
            writer.close()
            return
        await asyncio.gather(
            self._forward(reader, far_writer, codec.OPENING_BYTES), self._forward(far_reader, writer, len(codec.CLEAR))
        )

    async def _forward(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, opening_bytes: int) -> None:
        frames = FrameReader()
        try:
            writer.write(await reader.readexactly(opening_bytes))
            while (data := await reader.read(READ_BYTES)) and not writer.is_closing():
                writer.write(data)
                self._frames.extend(frames.feed(data))
        except OSError, asyncio.IncompleteReadError:
            return  # one end has closed the connection
        finally:
            writer.close()

    def _run[T](self, work: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(WAIT_SECONDS_MAX)

    def _settled_layout(self) -> Layout:
        before = None
        for _ in range(LOOKS_MAX):
            if (layout := _layout_of(self.nodes.settle())) == before:
                return layout
            before = layout
            time.sleep(STILL_SECONDS)
        raise TimeoutError(f"the shards do not come to rest: {before}")

    def take_frames(self) -> list[Frame]:
        """The frames that the nodes have sent to each other since the last call."""
        frames, self._frames = self._frames, []
        return frames

    def check_layout(self) -> None:
        """Raise AssertionError if a replica or a leader has moved."""
        if (layout := _layout_of(self.nodes.status())) != self.layout:
            raise AssertionError(f"the layout has changed from {self.layout} to {layout}")

    def connect(self, node: NodeId) -> SocketConnection:
        return SocketConnection(self._loop, *self._run(asyncio.open_connection(HOST, self.nodes.nodes[node].port)))

    def complete(self, works: Mapping[SocketConnection, Work]) -> None:
        async def all_of_them() -> None:
            await asyncio.gather(*works.values())

        self._run(all_of_them())


def _layout_of(status: Status) -> Layout:
    shards = [
        ShardDescriptor(
            one["id"], Span(bytes.fromhex(one["start"]), bytes.fromhex(one["end"])), voters=tuple(sorted(one["voters"]))
        )
        for one in sorted(status["shards"], key=lambda shard: shard["start"])
    ]
    members = [Member(node["id"], "") for node in status["nodes"]]
    return Layout(members, shards, {shard["id"]: shard["leader"] for shard in status["shards"]})


@contextmanager
def real_cluster(count: int) -> Iterator[RealCluster]:
    """A started cluster. Its nodes are killed at the end, or each would hand its shards to another."""
    loop = uvloop.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()
    with ExitStack() as folders:
        cluster = RealCluster(loop, folders)
        with cluster.nodes:
            cluster.start(count)
            yield cluster
    loop.call_soon_threadsafe(loop.stop)
    thread.join()  # the caller goes on to fork
