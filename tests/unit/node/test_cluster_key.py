"""Only members get into a cluster that has a password or is beyond loopback, and they prove that they are."""

from __future__ import annotations

import asyncio
import random
from dataclasses import replace
from pathlib import Path

import pytest

from bench.servers import free_port
from shardforge.cluster.admission import beyond_loopback
from shardforge.cluster.founding import Presence
from shardforge.cluster.key import ClusterKey, advanced, begun, replaces
from shardforge.cluster.processes import addresses_of_first
from shardforge.cluster.status import without_row_keys
from shardforge.config import Config
from shardforge.errors import DatabaseError
from shardforge.ids import NodeId
from shardforge.node import Founding, Node
from shardforge.node.keyring import Keyring
from shardforge.node.membership.admission import _on_host_of
from shardforge.node.membership.join import JOIN, Admission, JoinRequest
from shardforge.rpc.calls import pack, unpack
from shardforge.server.peer.codec import Hello
from shardforge.server.peer.network import PeerNetwork
from shardforge.server.peer.opening import dial
from tests.doors import ask_as_stranger
from tests.inprocess import MEMORY, run, running_node, session_of
from tests.peers import members, until

SECRET = "0123456789abcdef-ours"
OURS, THEIRS = ClusterKey(SECRET, required=True), ClusterKey("0123456789abcdef-theirs", required=True)
TWO = NodeId(2)


def echo(_node: NodeId, body: bytes) -> bytes:
    return body


def secured(**settings: object) -> Config:
    return replace(MEMORY, security=replace(MEMORY.security, **settings))


def with_key(folder: Path, secret: str) -> Config:
    (folder / secret).write_text(secret + "\n")
    return secured(cluster_key_file=str(folder / secret))


async def joins(node: Node, config: Config = MEMORY) -> bool:
    """Whether a new node is admitted, and then answers the cluster's calls. False: it is refused with 28000."""
    config = replace(config, cluster=replace(config.cluster, observer=True))
    newcomer = Node(config, seeds=[node.advertised])
    try:
        await newcomer.start()
    except DatabaseError as error:
        if error.sqlstate != "28000":
            raise
        return False
    try:
        await until(lambda: newcomer.id in node.controller.reports)
    finally:
        await newcomer.stop()
    return True


async def test_a_cluster_on_loopback_admits_anybody_until_a_role_has_a_password(tmp_path: Path) -> None:
    async with running_node(with_key(tmp_path, SECRET)) as node:
        assert await joins(node)
        await run(session_of(node), "CREATE ROLE app LOGIN PASSWORD 'secret'")
        assert not await joins(node)
        assert not await joins(node, with_key(tmp_path, THEIRS.secret))
        assert await joins(node, with_key(tmp_path, SECRET))


async def test_a_node_that_asks_to_join_before_the_cluster_has_a_key_is_given_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    distribute, asked = Keyring.distribute, asyncio.Event()

    async def late(*arguments: object) -> None:
        await asked.wait()
        await node.clock.sleep(0.2)  # the slow disk of the founder
        await distribute(*arguments)

    monkeypatch.setattr(Keyring, "distribute", late)
    node = Node(MEMORY, founding=Founding("without a key", {1: ""}))
    await node.start()
    try:
        await until(lambda: node.controller is not None)
        asked.set()
        admission = await node.peering.calls.to_controller(
            JOIN, JoinRequest("t", "127.0.0.1:1", "9.9", observer=True, takes_key=True)
        )
        assert admission.key.secret
    finally:
        await node.stop()


async def test_one_setting_lets_anybody_join_again() -> None:
    async with running_node(secured(require_cluster_key=False)) as node:
        await run(session_of(node), "CREATE ROLE app LOGIN PASSWORD 'secret'")
        assert await joins(node)


@pytest.mark.parametrize("needs_key", [True, False])
async def test_a_newcomer_may_check_the_clusters_name_if_it_may_join(needs_key: bool) -> None:
    named = replace(MEMORY, cluster=replace(MEMORY.cluster, name="shop"))
    async with running_node(replace(named, security=secured(require_cluster_key=needs_key).security)) as node:
        await run(session_of(node), "ALTER ROLE shardforge PASSWORD 'secret'")
        assert await joins(node, named) != needs_key


async def test_a_member_shows_its_list_of_addresses_only_to_trusted_callers() -> None:
    address = f"127.0.0.1:{free_port()}"
    async with running_node(
        replace(MEMORY, cluster=replace(MEMORY.cluster, bind_address=address, join=address))
    ) as node:
        assert unpack(await ask_as_stranger(node, "who"), Presence).seeds == [address]
        await run(session_of(node), "ALTER ROLE shardforge PASSWORD 'secret'")
        assert unpack(await ask_as_stranger(node, "who"), Presence).seeds == []


async def test_a_stranger_cannot_claim_a_proof_and_a_proven_node_is_not_sent_the_secret(tmp_path: Path) -> None:
    async with running_node(with_key(tmp_path, SECRET)) as node:
        await run(session_of(node), "CREATE ROLE app LOGIN PASSWORD 'secret'")
        request = pack(JoinRequest("t", "127.0.0.1:1", "9.9", observer=True, takes_key=True, proven=True))
        network = PeerNetwork(NodeId(0), "", random.Random(1))
        with pytest.raises(DatabaseError, match="needs the cluster key"):
            await network.ask(node.advertised, JOIN.name, request, 5)
        network.use_key(OURS)
        assert not unpack(await network.ask(node.advertised, JOIN.name, request, 5), Admission).key.secret
        await network.close()


def test_only_a_literal_loopback_address_or_localhost_counts_as_loopback() -> None:
    assert not beyond_loopback(["127.0.0.1:1", "127.8.8.8:1", "[::1]:1", "localhost:1", ""])
    for address in ("10.0.0.1:1", "0.0.0.0:1", "[::]:1", "db1:1", "127.0.0.1.db1:1", "nonsense"):
        assert beyond_loopback(["127.0.0.1:1", address]), address


def exposed() -> Config:
    """Its address is beyond loopback, but leads to no other machine."""
    return replace(MEMORY, cluster=replace(MEMORY.cluster, advertise_address=f"0.0.0.0:{free_port()}"))


@pytest.mark.parametrize(
    "member",
    [
        exposed,
        lambda: secured(authentication="scram-sha-256"),
        lambda: secured(rules="host all shardforge all reject\nhost all all all trust"),
    ],
)
async def test_a_member_that_is_beyond_loopback_or_trusts_no_superuser_needs_the_key(member) -> None:
    async with running_node(member()) as node:
        network = PeerNetwork(NodeId(0), "", random.Random(1))
        request = pack(JoinRequest("t", f"127.0.0.1:{free_port()}", "9.9", observer=True, takes_key=True))
        with pytest.raises(DatabaseError, match="needs the cluster key") as refusal:
            await network.ask(f"127.0.0.1:{node.address[1]}", JOIN.name, request, 5)
        assert "umask 077; shardforge cluster key --data-dir" in refusal.value.hint
        await network.close()


async def test_a_newcomer_or_another_member_beyond_loopback_needs_the_key() -> None:
    async with running_node() as node:
        await until(lambda: node.controller is not None)
        request = JoinRequest("t", exposed().cluster.advertise_address, "9.9", takes_key=True)
        with pytest.raises(DatabaseError, match="needs the cluster key"):
            await node.peering.calls.to_controller(JOIN, request)
        other = Node(MEMORY, seeds=[node.advertised])
        await other.start()
        try:
            other.peering._is_exposed = True  # as a member that has restarted at 0.0.0.0, and is advertised at loopback
            await until(lambda: other.id in node.controller.reports and node.controller.reports[other.id].is_exposed)
            assert not await joins(node)
        finally:
            await other.stop()


async def test_a_node_beyond_loopback_founds_no_cluster_with_others_without_a_key() -> None:
    with pytest.raises(DatabaseError, match="beyond loopback needs") as refusal:
        await Node(exposed(), seeds=[f"127.0.0.1:{free_port()}" for _ in range(2)]).start()
    assert "openssl rand" in refusal.value.hint


def test_a_further_process_at_a_wildcard_calls_loopback_and_joins_at_the_host_of_its_machine() -> None:
    config = replace(MEMORY, cluster=replace(MEMORY.cluster, bind_address="0.0.0.0:5432"))
    assert addresses_of_first(config, 5432) == ["127.0.0.1:5432"]
    assert _on_host_of("10.0.0.3:5432", "127.0.0.1:5433") == "10.0.0.3:5433"
    assert _on_host_of("10.0.0.3:5432", "db3:15433") == "db3:15433"
    assert _on_host_of("0.0.0.0:5432", "127.0.0.1:5433") == "127.0.0.1:5433"


async def test_a_founder_requires_its_key_from_the_start(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Keyring, "distribute", lambda *_: asyncio.sleep(0))
    async with running_node() as node:
        with pytest.raises(DatabaseError, match="does not prove the cluster key"):
            await dial(node.advertised, node.id, Hello(node.cluster_id, 2), None, "")


async def test_the_end_of_a_rotation_ends_the_connections_of_the_old_secret() -> None:
    async with members(1, 2) as [one, two]:
        two.network.serve("echo", echo)
        one.network.use_key(OURS)
        steps = [begun(OURS, 3, [], lambda: THEIRS.secret)]
        steps += [advanced(steps[0]), advanced(advanced(steps[0]))]
        for key in steps[:2]:
            two.network.use_key(key)
            assert await one.network.call(TWO, "echo", b"a", 5) == b"a"
        command = await dial(two.address, 0, Hello("", 0), None, SECRET)
        assert command.proven
        two.network.use_key(steps[2])
        with pytest.raises(DatabaseError, match="closed"):
            await command.handshake.exactly(1)
        await until(lambda: not one.network.connected(TWO))
        with pytest.raises(DatabaseError, match="does not prove the cluster key"):
            await one.network.call(TWO, "echo", b"b", 5)
        one.network.use_key(steps[1])
        assert await one.network.call(TWO, "echo", b"c", 5) == b"c"


@pytest.mark.parametrize("other", [ClusterKey(), ClusterKey(THEIRS.secret), THEIRS])
async def test_a_node_without_the_key_neither_calls_nor_is_called(other: ClusterKey) -> None:
    async with members(1, 2) as [one, two]:
        one.network.use_key(OURS)
        two.network.use_key(other)
        for caller, called in ((one, two), (two, one)):
            called.network.serve("echo", echo)
            with pytest.raises(DatabaseError, match="does not prove the cluster key"):
                await caller.network.call(called.network.node, "echo", b"", 5)


async def test_a_connection_from_before_the_key_ends_when_the_key_is_required() -> None:
    async with members(1, 2) as [one, two]:
        two.network.serve("echo", echo)
        assert await one.network.call(TWO, "echo", b"a", 5) == b"a"
        two.network.use_key(ClusterKey(SECRET))
        assert await one.network.call(TWO, "echo", b"b", 5) == b"b"
        two.network.use_key(OURS)
        await until(lambda: not one.network.connected(TWO))
        with pytest.raises(DatabaseError, match="does not prove the cluster key"):
            await one.network.call(TWO, "echo", b"c", 5)
        one.network.use_key(OURS)
        assert await one.network.call(TWO, "echo", b"d", 5) == b"d"


def test_a_late_call_does_not_take_a_required_key_away() -> None:
    assert replaces(OURS, ClusterKey(SECRET))
    assert not replaces(ClusterKey(SECRET), OURS)
    assert SECRET not in repr(OURS)


async def test_bounds_of_shards_show_keys_of_rows_only_to_superusers(node: Node, session) -> None:
    private = b"private".hex()
    await run(session, "CREATE ROLE nobody")
    await run(session, "CREATE TABLE person (email text PRIMARY KEY) WITH (sharding = 'range')")
    await run(session, "INSERT INTO person SELECT 'private' || n FROM generate_series(1, 500) n")
    await node.operations.split(1, b"")
    status = await node.operations.status()
    assert private in str(status)
    assert private not in str(without_row_keys(status))
    assert private in str(await run(session, "SHOW SHARDS"))
    await run(session, "SET ROLE nobody")
    shown = str(await run(session, "SHOW SHARDS"))
    assert "person" in shown
    assert private not in shown
