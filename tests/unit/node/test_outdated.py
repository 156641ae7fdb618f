"""A cluster whose version is older than the previous release's stops once. Until then its directories stay."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest
from msgspec import structs

from shardforge.config import Config
from shardforge.errors import ConsensusError, NetworkError, StorageError
from shardforge.node import Node
from shardforge.node.membership.admission import AdmissionService
from shardforge.node.membership.join import Admission, JoinRequest
from shardforge.server.peer import codec
from shardforge.server.peer.opening import dial
from shardforge.storage.layout import ClusterIdentity, DataDirectory
from shardforge.versions import NEWEST, OLDEST, VersionState
from tests.golden.releases import FORMAT_3, unpacked
from tests.inprocess import MEMORY, running_node

BEFORE = OLDEST - 1
NODE_FILES = {
    "of release 0.3.0": (1, {}),
    "held by release 0.4.0": (3, {"cluster_version": 3, "pinned_at": (0, 0)}),
    "held by release 0.5.0": (4, {"cluster_version": 4, "pinned_at": (0, 0)}),
    "of release 0.5.0": (5, {"cluster_version": 5, "pinned_at": (0, 0)}),
    "pinned amid the raise to 0.6": (6, {"cluster_version": 5, "pinned_at": (2, 50)}),
}
"""The format of an outdated directory's node.toml, and what the file says of the cluster's version."""


def outdated(folder: Path, kind: str = "of release 0.3.0", *, other: str = "") -> Config:
    """A node with an outdated directory. It knows a node 2 at the address `other`, if that is given."""
    config = unpacked(FORMAT_3, folder)
    directory = DataDirectory.take(folder / "data")
    known, (number, state) = directory.identity, NODE_FILES[kind]
    directory._write(directory._node_file, {"node_id": 1, "cluster_id": known.cluster_id, **state}, number)
    if other:
        directory.write_identity(ClusterIdentity(known.cluster_id, known.name, (1, 2), ("127.0.0.1:1", other)))
    directory.close()
    return config


def stored(folder: Path) -> dict[Path, bytes]:
    files = [*folder.glob("data/cluster/*.toml*"), *folder.glob("data/shards/**/*")]
    return {file: file.read_bytes() for file in files if file.is_file()}


def cluster_of(folder: Path) -> str:
    known = DataDirectory.known(folder / "data")
    assert known is not None
    return known.cluster_id


@asynccontextmanager
async def answering(hellos: list[codec.Hello]) -> AsyncIterator[str]:
    """The address of a node that only introduces itself, with the last of these."""

    async def greet(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readexactly(codec.OPENING_BYTES)
        writer.write(codec.CLEAR + codec.hello_frame(hellos[-1]))
        await writer.drain()
        await reader.read(1)
        writer.close()

    async with await asyncio.start_server(greet, "127.0.0.1", 0) as server:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"


@pytest.mark.parametrize("kind", NODE_FILES)
async def test_the_directory_stays_as_it_is_while_a_member_runs_an_older_release(tmp_path: Path, kind: str) -> None:
    hellos: list[codec.Hello] = []
    async with answering(hellos) as address:
        config = outdated(tmp_path, kind, other=address)
        before = stored(tmp_path)
        for highest in (2, BEFORE, OLDEST):
            hellos.append(codec.Hello(cluster_of(tmp_path), 2, min(highest, BEFORE), highest))
            with pytest.raises(StorageError, match="node 2 still runs an older release") as refused:
                await Node(config).start()
            assert "stop all nodes" in refused.value.hint
    assert stored(tmp_path) == before


async def test_the_directory_stays_as_it_is_while_the_version_is_held(tmp_path: Path) -> None:
    config = outdated(tmp_path)
    before = stored(tmp_path)
    with pytest.raises(StorageError, match="cannot hold") as refused:
        await Node(replace(config, cluster=replace(config.cluster, hold_version=True))).start()
    assert "cluster.hold_version" in refused.value.hint
    assert stored(tmp_path) == before


@pytest.mark.parametrize("other", ["upgraded", "of another cluster"])
async def test_it_gets_the_newest_version_and_refuses_a_member_that_was_missed(tmp_path: Path, other: str) -> None:
    hellos: list[codec.Hello] = []
    async with answering(hellos) as address:
        config = outdated(tmp_path, "held by release 0.5.0", other=address)
        own = cluster_of(tmp_path)
        hellos.append(codec.Hello(own, 2) if other == "upgraded" else codec.Hello("other", 2, BEFORE, BEFORE))
        async with running_node(config) as node:
            assert node.peering.version == VersionState.at(NEWEST)
            for highest, advice in ((BEFORE, "stop all nodes"), (OLDEST, f"install release {NEWEST.label}")):
                with pytest.raises(NetworkError, match=advice):
                    await dial(node.advertised, 1, codec.Hello(own, 3, BEFORE, highest), None, "")
            assert node.network.cluster_version() == NEWEST, "older nodes refuse what this one dials"
    assert f"format_version = {int(NEWEST)}\n" in (tmp_path / "data" / "cluster" / "node.toml").read_text()


async def test_a_new_node_does_not_stay_in_such_a_cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    admit = AdmissionService._admit

    async def as_the_previous_release(service: AdmissionService, request: JoinRequest) -> Admission:
        admission = await admit(service, request)
        return structs.replace(admission, book=structs.replace(admission.book, cluster_version=BEFORE))

    monkeypatch.setattr(AdmissionService, "_admit", as_the_previous_release)
    async with running_node() as member:
        cluster = replace(MEMORY.cluster, data_directory=str(tmp_path / "data"))
        with pytest.raises(ConsensusError, match="cannot join a cluster whose version is before") as refused:
            await Node(replace(Config(), cluster=cluster), seeds=[member.advertised]).start()
    assert "decommission --node 2" in refused.value.hint
    assert not (tmp_path / "data").exists()
