"""A stand-in's memory, port and folder, and the machines that cannot run one."""

from __future__ import annotations

import errno
from pathlib import Path
from types import SimpleNamespace

import pytest

from shardforge.cli.stand_in import StandIn
from shardforge.cluster.processes import divided, ports_of_neighbours, settings_of, stand_in_memory, stand_in_settings
from shardforge.cluster.reserving import Reservations
from shardforge.config import MIB, load
from shardforge.config.sections import AUTO_PORT
from shardforge.errors import StorageError
from shardforge.ids import STAND_IN
from shardforge.server import siblings
from shardforge.server.siblings import Siblings
from shardforge.storage import process_folders
from tests.unit.node.test_processes import directory


@pytest.mark.parametrize(
    ("memory", "processes", "megabytes"), [("1GB", 1, 384), ("2GB", 1, 1024), ("16GB", 1, 11776), ("16GB", 8, 1024)]
)
def test_a_stand_in_gets_its_memory_from_the_first_process(memory: str, processes: int, megabytes: int) -> None:
    config = load(flags={("cluster", "memory"): memory, ("monitoring", "metrics_port"): 9200})
    first = divided(config, processes)
    own, sibling = stand_in_settings(first, 5440, 5432), settings_of(first, 2, 5433, 5432)
    assert own.cluster.memory == stand_in_memory(first) == megabytes * MIB
    share = own.sql.transaction_memory / own.cluster.memory
    assert share == pytest.approx(sibling.sql.transaction_memory / sibling.cluster.memory)
    assert (own.cluster.data_directory, own.monitoring.metrics_port) == ("./data/process_0", AUTO_PORT)


def test_a_stand_in_avoids_the_ports_of_members_on_its_host() -> None:
    assert ports_of_neighbours({1: "a:5432", 2: "a:5433", 3: "b:5434", 4: ""}, 1, 5432) == {5432, 5433}
    assert ports_of_neighbours({1: "a:15432", 2: "a:15434"}, 1, 5432) == {5432, 5434}, "behind mapped ports"
    assert ports_of_neighbours({}, 1, 5432) == set()


def test_the_folder_of_a_stand_in_is_not_overlooked(tmp_path: Path) -> None:
    folder = directory(directory(tmp_path) / "process_0", shard=True)
    assert process_folders.additional_folders(tmp_path) == {STAND_IN: folder}
    assert process_folders.machine_directory(folder) == tmp_path
    with pytest.raises(StorageError, match="there are shards in process_0"):
        process_folders.require_single_process(tmp_path)


def refuse(_name: str) -> int:
    raise OSError(errno.ENOSYS, "not here")


@pytest.mark.parametrize(("memory", "has_files", "reason"), [("512MB", True, "256 MB"), ("2GB", False, "share memory")])
def test_a_machine_that_cannot_run_a_stand_in_says_so_once(
    memory: str, has_files: bool, reason: str, tmp_path: Path, monkeypatch, caplog
) -> None:
    if not has_files:
        monkeypatch.setattr(siblings, "create_in_memory", refuse)
    first, last = Siblings.for_each_of(2, with_pages=False)
    if has_files and first.file.descriptor is None:
        pytest.skip("this system has no files in memory")
    last.note_sessions(3)
    assert first.other_sessions() == 3
    config = load(flags={("cluster", "memory"): memory, ("cluster", "data_directory"): str(tmp_path)})
    stand_in = StandIn(config, load, 5432, first)
    stand_in._node = SimpleNamespace(id=1, reservations=Reservations(hosts=(1,)))
    assert [stand_in._is_wanted(), stand_in._is_wanted()] == [False, False]
    assert caplog.text.count(reason) == 1
