"""The files of a node in a container: the certificates of a Secret, bounded logs, and the volume of one that left."""

from __future__ import annotations

from pathlib import Path

import pytest

from shardforge.adapters.clock import SystemClock
from shardforge.cli.signing import new_authority, signed
from shardforge.config import ConfigError, load
from shardforge.config.live import LiveConfig
from shardforge.errors import StorageError
from shardforge.node.reloading import Reloader
from shardforge.scheduler.jobs import Runner
from shardforge.storage.layout import DataDirectory, ShardMetadata
from shardforge.storage.process_folders import clear_after_leave
from tests.secret_volumes import swap_secret


async def test_a_swapped_secret_is_taken_and_a_bad_one_keeps_the_old_certificate(tmp_path: Path):
    authority = new_authority("test", 100)
    first, second, third = (signed(*authority, "node", ["127.0.0.1"], days) for days in (40, 50, 60))
    swap_secret(tmp_path, *first, authority[0])
    live = LiveConfig(load(None, {"SHARDFORGE_SECURITY_CERTS": str(tmp_path)}))
    reloader, taken = Reloader(live, None, lambda: "127.0.0.1:5432", SystemClock(), Runner(SystemClock())), []
    await reloader.open()
    reloader.users.append(taken.append)
    old = reloader.certificates
    foreign = signed(*new_authority("other", 100), "node", ["127.0.0.1"], 50)
    for count, bad in enumerate([(second[0], first[1]), (second[0][:200], second[1]), foreign], 1):
        swap_secret(tmp_path, *bad, authority[0])
        for _ in range(3):
            await reloader.look()
        assert (taken, reloader.certificates is old, reloader.failures) == ([], True, count)
    for good in (second, third):
        swap_secret(tmp_path, *good, authority[0])
        await reloader.look()
    assert not taken, "files that still change are left alone"
    for _ in range(2):
        await reloader.look()
    [new] = taken
    assert round((new.expiries["tls_certificate"] - old.expiries["tls_certificate"]).total_seconds() / 86400) == 20


def test_a_folder_with_both_kinds_of_names_keeps_its_meaning(tmp_path: Path):
    for name in ("node.crt", "tls.crt"):
        (tmp_path / name).touch()
    assert load(None, {"SHARDFORGE_SECURITY_CERTS": str(tmp_path)}).security.tls_key == str(tmp_path / "node.key")


@pytest.mark.parametrize("has_replica", [False, True])
def test_the_directory_of_a_node_that_has_left_is_new_and_no_replica_is_deleted(tmp_path: Path, has_replica: bool):
    directory = DataDirectory.open(tmp_path, node_id=4, cluster_name="test")
    further = DataDirectory.open(tmp_path / "process_2", node_id=5, cluster_name="test")
    if has_replica:
        further.create_shard(ShardMetadata(1, b"", b"", 1, (5,)))
    further.close()
    with pytest.raises(StorageError, match="in use"):
        clear_after_leave(tmp_path)
    directory.close()
    assert bool(clear_after_leave(tmp_path)) == bool(list(tmp_path.rglob("metadata.toml"))) == has_replica
    DataDirectory.open(tmp_path, node_id=6, cluster_name="test").close()


def test_the_operators_files_outlast_a_leave(tmp_path: Path):
    DataDirectory.open(tmp_path, node_id=4, cluster_name="test").close()
    (tmp_path / "backup.key").write_text("secret")
    assert (clear_after_leave(tmp_path) / "backup.key").read_text() == "secret"


@pytest.mark.parametrize("more", [{}, {"SHARDFORGE_CLUSTER_JOIN": "a:1", "SHARDFORGE_CLUSTER_NODE_ID": "4"}])
def test_a_node_that_could_not_join_anew_is_refused_at_its_start(more: dict[str, str]):
    with pytest.raises(ConfigError, match=r"cluster\.rejoin"):
        load(None, {"SHARDFORGE_CLUSTER_REJOIN": "true", **more})
