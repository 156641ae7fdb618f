"""Several processes on one machine: how they share its memory, ports and clients, and what becomes of former ones."""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from shardforge.cli.cluster_tables import nodes
from shardforge.cluster.members import LEFT, Member, further, superseded
from shardforge.cluster.processes import STABLE_SECONDS, Restarts, divided, settings_of
from shardforge.config import MIB, Config, ConfigError, load
from shardforge.config.resources import core_count, fitting_processes
from shardforge.errors import StorageError
from shardforge.ids import NodeId
from shardforge.server.handover import FULL_LEADER, NO_ROOM, REPORT, Intake, Links, Share
from shardforge.server.listener import Callers, Listener, is_postgres_client
from shardforge.server.lobby import Lobby
from shardforge.server.server import Server
from shardforge.server.siblings import Siblings
from shardforge.storage import process_folders
from shardforge.storage.layout import DataDirectory, ShardMetadata
from tests.peers import LOOPS, until

STARTUP = b"\0\0\0\x08\x04\xd2\x16\x2f"


@pytest.mark.parametrize(
    ("cores", "mib", "processes"),
    [(1, 8192, 1), (3, 8192, 1), (16, 8192, 8), (64, 2048, 4), (16, 256, 1), (256, 1 << 20, 64)],
)
def test_processes_fit_the_cores_and_the_memory(cores: int, mib: int, processes: int) -> None:
    assert fitting_processes(cores, mib * MIB) == processes


def test_each_process_knows_the_number_of_all_although_it_has_only_its_share_of_the_memory() -> None:
    config = load(flags={("cluster", "processes"): "auto", ("cluster", "memory"): "2GB"})
    assert settings_of(divided(config, 4), 4, 5435, 5432).cluster.processes_used == 4


def test_auto_is_half_of_the_cores() -> None:
    auto = load(flags={("cluster", "processes"): "auto", ("cluster", "memory"): "64GB"}).cluster
    assert auto.processes_used == max(core_count() // 2, 1)
    assert load(flags={("cluster", "processes"): "3"}).cluster.processes_used == 3
    with pytest.raises(ConfigError, match="expected an integer from 0 to 64"):
        load(flags={("cluster", "processes"): "many"})
    with pytest.raises(ConfigError, match="expected 1 with"):
        load(flags={("cluster", "processes"): "2", ("storage", "engine"): "memory"})


def test_memory_is_the_machines() -> None:
    config = load(flags={("cluster", "memory"): "16GB", ("sql", "transaction_memory"): "400MB"})
    each = divided(config, 4)
    assert each.storage.block_cache_size == 64 * MIB
    assert each.storage.write_buffer_size == 16 * MIB
    assert each.sql.transaction_memory == 100 * MIB
    assert each.sql.max_connections == config.sql.max_connections, "they count together"
    assert each.vectors.memory == 1024 * MIB
    further = settings_of(each, 2, 5433, 5432)
    assert each.cluster.memory + 3 * further.cluster.memory == config.cluster.memory
    assert divided(config, 64).sql.transaction_memory == 16 * MIB, "no less than may be set"


def test_a_further_process_is_a_node_beside_the_first_one() -> None:
    config = load(flags={("cluster", "node_id"): 7, ("monitoring", "metrics_port"): 9200, ("cluster", "processes"): 3})
    own = settings_of(config, 3, 5434, 5432)
    assert (own.cluster.observer, own.cluster.node_id) == (False, 0)
    assert (own.cluster.bind_address, own.cluster.advertise_address) == ("127.0.0.1:5434", "")
    assert own.cluster.data_directory == "./data/process_3"
    assert own.monitoring.metrics_port == 9202
    assert not settings_of(config, 4, 5435, 5432).monitoring.metrics_port, "it only leaves"


def test_others_reach_a_further_process_where_they_reach_the_first_one() -> None:
    cluster = replace(Config().cluster, bind_address="[::]:5432", advertise_address="[2001:db8::1]:15432")
    own = settings_of(replace(Config(), cluster=cluster), 2, 5433, 5432).cluster
    assert (own.bind_address, own.advertise_address) == ("[::]:5433", "[2001:db8::1]:15433")


def test_a_process_that_ends_again_and_again_waits_longer() -> None:
    restarts = Restarts()
    pauses = [restarts.pause(1) for _ in range(12)]
    assert pauses[:5] == [0, 0.1, 0.2, 0.4, 0.8]
    assert pauses[-2:] == [30, 30]
    assert restarts.pause(STABLE_SECONDS) == 0
    assert restarts.pause(1) == 0.1


def directory(path: Path, *, shard: bool = False) -> Path:
    made = DataDirectory.open(path, node_id=1, cluster_name="main")
    if shard:
        made.create_shard(ShardMetadata(1, b"", b"s", 1, (1,)))
    made.close()
    return path


def test_folders_of_further_processes_are_known_by_their_numbers(tmp_path: Path) -> None:
    first = directory(tmp_path / "process_7")
    for name in ("process_10", "process_2", "process_x", "process_", "process_02", "process_3.left1"):
        directory(first / name)
    (first / "process_4").mkdir()  # it never joined
    assert list(process_folders.additional_folders(first)) == [2, 10]
    assert process_folders.machine_directory(first / "process_2") == process_folders.machine_directory(first) == first


def test_a_folder_with_a_replica_is_neither_overlooked_nor_deleted(tmp_path: Path) -> None:
    directory(tmp_path)
    empty = directory(tmp_path / "process_2")
    process_folders.require_single_process(tmp_path)
    assert process_folders.retire(empty) is None
    for count in (1, 2):
        full = directory(tmp_path / "process_2", shard=True)
        with pytest.raises(StorageError, match="there are shards in process_2"):
            process_folders.require_single_process(tmp_path)
        assert process_folders.retire(full) == tmp_path / f"process_2.left{count}"
    assert [process_folders.holds_replicas(folder) for folder in tmp_path.glob("process_*")] == [True, True]


def test_the_audit_log_outlives_the_folder_of_its_process(tmp_path: Path) -> None:
    directory(tmp_path)
    for name, lines in (("audit.log", "first"), ("audit.log", ""), ("audit.log.1.gz", "rotated")):
        logs = directory(tmp_path / "process_0") / "logs"
        logs.mkdir(exist_ok=True)
        (logs / name).write_text(lines)
        assert process_folders.retire(logs.parent) is None
    kept = {path.parent.name: path.read_text() for path in tmp_path.glob("process_*/*")}
    assert kept == {"process_0.logs1": "first", "process_0.logs2": "rotated"}
    assert process_folders.additional_folders(tmp_path) == {}


def test_a_process_that_has_ended_frees_its_sessions_and_is_reported_once() -> None:
    first, second, third = Siblings.for_each_of(3)
    for process, sessions in ((first, 1), (second, 2), (third, 4)):
        process.note_sessions(sessions)
    second.note_incarnation(9)
    assert first.other_sessions() == 6
    assert [second.ended(), second.ended()] == [9, 0]
    assert first.other_sessions() == 4


def test_processes_leave_with_their_machine_and_make_room_for_their_successors() -> None:
    first, other = Member(NodeId(1), "a:1"), Member(NodeId(2), "b:1")
    second = Member(NodeId(3), "a:2", machine=NodeId(1), process=2)
    gone = Member(NodeId(4), "a:3", LEFT, machine=NodeId(1), process=3)
    members = [first, other, second, gone]
    assert further(members, NodeId(1)) == [second]
    assert further(members, NodeId(2)) == []
    successor = Member(NodeId(5), "a:9", machine=NodeId(1), process=2)
    assert superseded([*members, successor], successor) == [second]
    third = Member(NodeId(6), "a:2", machine=NodeId(1), process=3)
    assert superseded([*members, third], third) == [], "the second one has another port now"
    assert superseded(members, Member(NodeId(7), "a:2")) == [], "a node of its own"


def test_a_process_that_hangs_gets_no_more_clients() -> None:
    share = Share()
    share.hear(0, 3, now=10)
    assert not share.hangs(99), "nobody waits for it"
    share.hand(now=100)
    share.hand(now=100.9)
    assert share.clients == 5
    assert not share.hangs(101)
    assert share.hangs(101.1)
    share.hear(0, 2, now=101.2)
    assert share.hangs(101.2), "clients end, but none is taken"
    share.hear(1, 3, now=102)
    assert not share.hangs(102.9)
    assert share.hangs(103.1)
    share.hear(2, 4, now=104)
    assert not share.hangs(200)
    assert share.clients == 4


def test_the_table_of_nodes_has_a_machines_processes_together() -> None:
    def node(number: int, machine: int) -> dict[str, Any]:
        known = {"address": "a", "state": "active", "alive": True, "serving": True, "replicas": 1, "leaders": 1}
        return {"id": number, "machine": machine, "silent_seconds": 0, "version": "0.4.0", **known}

    table = nodes({"nodes": [node(1, 1), node(2, 2), node(3, 1)]})
    assert list(table.columns[0].cells) == ["1", "└ 3", "2"]


# ---- clients -----------------------------------------------------------------------------------------


class Served(asyncio.Protocol):
    """A client's connection that says which process has it."""

    def __init__(self, name: bytes, clients: set[Served]) -> None:
        self._name = name
        self._clients = clients

    def connection_made(self, transport: Any) -> None:
        self._clients.add(self)
        self._transport = transport

    def data_received(self, data: bytes) -> None:
        self._transport.write(self._name + data)

    def connection_lost(self, _: Exception | None) -> None:
        self._clients.discard(self)


class Process:
    """The listener of one process, and its clients."""

    def __init__(self, name: bytes) -> None:
        self.clients: set[Served] = set()
        postgres = lambda *_: Served(name, self.clients)  # noqa: E731
        self.listener = Listener(Callers(postgres, lambda _: Served(name, self.clients)), Lobby(1 << 32), 60)

    def count(self) -> int:
        return Server.client_count(SimpleNamespace(connections=self.clients, listener=self.listener))


class Machine:
    """Two processes, of which the first accepts all."""

    def __init__(self) -> None:
        self.first, self.second = Process(b"1"), Process(b"2")
        near, far = socket.socketpair()
        self.is_spared = False
        self.links = Links(self.first.count, lambda: self.is_spared)
        self.first.listener.hand_on = self.links.hand_on
        self.links.add(near)
        self.intake = Intake(far, self.second.listener.take, self.second.count)
        self.port = 0
        self.writers: list[tuple[str, asyncio.StreamWriter]] = []

    async def client(self, data: bytes = STARTUP) -> str:
        """Connect; the process that has the client."""
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port)
        writer.write(data)
        answer = await reader.readexactly(1 + len(data))
        assert answer[1:] == data, "nothing of it was read before"
        self.writers.append((answer[:1].decode(), writer))
        return self.writers[-1][0]


@asynccontextmanager
async def machine() -> AsyncIterator[Machine]:
    """A running one."""
    made = Machine()
    _, made.port = await made.first.listener.listen("127.0.0.1", 0)
    await made.second.listener.listen("127.0.0.1", 0)
    try:
        yield made
    finally:
        made.intake.close()
        made.links.close()
        for _, writer in made.writers:
            writer.close()
        await until(lambda: not made.first.clients and not made.second.clients)
        for process in (made.first, made.second):
            process.listener.close()
            await process.listener.abort()


@pytest.mark.parametrize("loop", LOOPS)
async def test_a_client_goes_to_the_process_with_the_fewest(loop: str) -> None:
    async with machine() as two:
        [share] = two.links._shares.values()
        assert [await two.client() for _ in range(6)] == ["2", "1"] * 3
        for name, writer in two.writers:
            if name == "2":
                writer.close()
        await until(lambda: not share.clients)
        assert [await two.client() for _ in range(5)] == ["2", "2", "2", "2", "1"]
        assert await two.client(b"SFPEER1\n") == "1", "another node"


@pytest.mark.parametrize("loop", LOOPS)
async def test_the_direct_port_keeps_its_clients_until_the_process_is_reserved(loop: str) -> None:
    async with machine() as two:
        two.port += two.first.listener.open_direct_port(())
        assert [await two.client() for _ in range(3)] == ["1"] * 3
        two.is_spared = True
        assert await two.client() == "2"


@pytest.mark.parametrize("loop", LOOPS)
@pytest.mark.parametrize("is_held", [False, True])
async def test_a_burst_of_clients_is_spread(loop: str, *, is_held: bool) -> None:
    async with machine() as two:
        first = two.first.listener
        first.holds_clients = is_held
        clients = asyncio.gather(*(two.client() for _ in range(40)))
        await until(lambda: len(first._held) == 40 * is_held)
        first.release_clients()
        assert (await clients).count("1") == 20


@pytest.mark.parametrize("loop", LOOPS)
async def test_clients_count_while_their_tls_is_set_up(loop: str) -> None:
    async with machine() as two:
        for process in (two.first, two.second):
            process.listener._callers.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        writers = [(await asyncio.open_connection("127.0.0.1", two.port))[1] for _ in range(10)]
        for writer in writers:
            writer.write(b"\x16")
        [share] = two.links._shares.values()
        await until(lambda: share.taken + len(two.first.listener._adoptions) == 10)
        counts = two.first.count(), share.clients
        for writer in writers:
            writer.close()
        assert counts == (5, 5)
        await until(lambda: not two.first.count() and not share.clients)


async def test_a_process_is_judged_by_its_last_report_although_that_is_unread() -> None:
    links, (near, far) = Links(lambda: 9, lambda: False), socket.socketpair()
    with far, socket.socket() as client:
        links.add(near)
        assert not links, "held clients wait for its first report"
        links._shares[near].hand(asyncio.get_running_loop().time() - 60)
        links._shares[near].handed += 1
        far.send(REPORT.pack(1, 1))
        assert all(links.hand_on(client) for _ in range(8))
        assert len(links) == 1
        links.close()


@pytest.mark.parametrize("loop", LOOPS)
async def test_a_process_that_would_refuse_clients_gets_none(loop: str) -> None:
    async with machine() as two:
        [share] = two.links._shares.values()
        two.intake._clients = lambda: NO_ROOM
        await until(lambda: share.clients)
        assert [await two.client() for _ in range(3)] == ["1"] * 3


@pytest.mark.parametrize("loop", LOOPS)
async def test_a_full_leader_gets_clients_only_before_a_spared_process(loop: str) -> None:
    async with machine() as two:
        [share] = two.links._shares.values()
        two.intake._clients = lambda: FULL_LEADER
        await until(lambda: share.clients)
        assert [await two.client() for _ in range(3)] == ["1"] * 3
        two.is_spared = True
        assert await two.client() == "2"


@pytest.mark.parametrize("loop", LOOPS)
async def test_a_spared_process_takes_only_the_clients_that_no_other_takes(loop: str) -> None:
    async with machine() as two:
        [share] = two.links._shares.values()
        two.is_spared = True
        assert [await two.client() for _ in range(3)] == ["2"] * 3
        assert await two.client(b"SFPEER1\n") == "1", "another node"
        two.is_spared = False
        assert await two.client() == "1"
        two.is_spared, two.intake._clients = True, lambda: NO_ROOM
        await until(lambda: share.present == NO_ROOM)
        assert await two.client() == "1"
        two.intake.close()
        await until(lambda: not two.links._shares)
        assert await two.client() == "1"


@pytest.mark.parametrize("loop", LOOPS)
async def test_clients_of_a_machine_that_starts_wait_for_its_other_processes(loop: str) -> None:
    async with machine() as two:
        first = two.first.listener
        first.holds_clients, first.hand_on, two.is_spared = True, None, True
        clients = [asyncio.create_task(two.client()) for _ in range(3)]
        await until(lambda: len(first._held) == 3)
        assert await two.client(b"SFPEER1\n") == "1", "the other processes join through the first"
        first.hand_on = two.links.hand_on
        first.release_clients()
        assert [*await asyncio.gather(*clients), await two.client()] == ["2"] * 4


@pytest.mark.parametrize("loop", LOOPS)
async def test_a_client_does_not_wait_for_ever_for_other_processes(loop: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shardforge.server.listener.HELD_SECONDS", 0.01)
    async with machine() as two:
        two.first.listener.holds_clients, two.first.listener.hand_on = True, None
        assert await two.client() == "1"


def test_grpc_with_tls_stays_with_the_first_process() -> None:
    def greeting(protocol: str) -> bytes:
        context = ssl.create_default_context()
        context.set_alpn_protocols([protocol])
        sent = ssl.MemoryBIO()
        with pytest.raises(ssl.SSLWantReadError):
            context.wrap_bio(ssl.MemoryBIO(), sent, server_hostname="a.test").do_handshake()
        return sent.read()

    assert is_postgres_client(greeting("postgresql"))
    assert not is_postgres_client(greeting("h2"))
    assert is_postgres_client(STARTUP)
    assert not is_postgres_client(b"PRI * HTTP/2.0\r\n")


@pytest.mark.parametrize("loop", LOOPS)
async def test_a_process_that_has_ended_gets_nobody(loop: str) -> None:
    async with machine() as two:
        assert [await two.client() for _ in range(2)] == ["2", "1"]
        two.intake.close()
        await until(lambda: not two.links._shares)
        assert [await two.client() for _ in range(3)] == ["1", "1", "1"]


@pytest.mark.parametrize("loop", LOOPS)
async def test_a_process_that_takes_nobody_does_not_hold_clients_up(loop: str) -> None:
    async with machine() as two:
        link, unread = socket.socketpair()
        with unread:
            two.links.add(link)
            with suppress(BlockingIOError):
                while True:
                    link.send(b"c" * 65536)  # as if it had been given many
            two.links._shares[link].handed = -1  # fewer than any other has
            assert [await two.client() for _ in range(2)] == ["2", "1"]
