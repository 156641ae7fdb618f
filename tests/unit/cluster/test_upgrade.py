"""When a cluster's version may rise, what a node keeps of it, and who may join."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from shardforge import __version__
from shardforge.cli import cluster_tables
from shardforge.cluster.members import DRAINING, LEFT, Member, admit
from shardforge.cluster.status import NodeStatus, document
from shardforge.cluster.upgrade import Stance, agreed, all_pinned
from shardforge.errors import ConsensusError
from shardforge.storage.layout import DataDirectory
from shardforge.storage.lost_identity import rebuild_identity
from shardforge.versions import NEWEST, OLDEST, VersionState, newest_known_to

THREE = [Member(n, f"a:{n}") for n in (1, 2, 3)]
NEW, OLD = Stance(__version__), Stance(f"{OLDEST.label}.0")
PINNED = VersionState(OLDEST, NEWEST, (2, 50))


@pytest.mark.parametrize(
    ("release", "version"),
    [("", OLDEST), (OLD.release, OLDEST), (__version__, NEWEST), ("0.10.2", NEWEST), ("1.0", NEWEST)],
)
def test_a_release_knows_the_versions_up_to_its_own(release: str, version: int) -> None:
    assert newest_known_to(release) == version


def test_the_newest_version_is_named_after_this_release() -> None:
    assert __version__.startswith(f"{NEWEST.label}.")


def test_every_member_has_to_agree() -> None:
    stances = {1: NEW, 2: NEW, 3: NEW}
    assert agreed(THREE, stances, {1, 2, 3}) == NEWEST
    assert agreed(THREE, stances | {3: OLD}, {1, 2, 3}) == OLDEST
    assert agreed(THREE, stances | {2: NEW._replace(holds=True)}, {1, 2, 3}) == OLDEST
    assert agreed(THREE, stances, {1, 2}) == OLDEST, "node 3 may be going back"


@pytest.mark.parametrize(
    ("fields", "version"),
    [({"observer": True}, OLDEST), ({"machine": 1}, OLDEST), ({"state": DRAINING}, OLDEST), ({"state": LEFT}, NEWEST)],
)
def test_only_a_node_that_has_left_does_not_count(fields: dict[str, object], version: int) -> None:
    members = [*THREE[:2], replace(THREE[2], **fields)]
    assert agreed(members, {1: NEW, 2: NEW, 3: OLD}, {1, 2, 3}) == version


def test_a_pin_for_an_earlier_proposal_does_not_count() -> None:
    stances = {n: NEW._replace(pinned_at=(2, 50)) for n in (1, 2, 3)}
    assert all_pinned(THREE, stances, (2, 50))
    assert not all_pinned(THREE, stances | {3: NEW._replace(pinned_at=(2, 49))}, (2, 50))
    assert not all_pinned([*THREE, Member(4, "a:4")], stances, (2, 50))


def test_only_a_newer_book_takes_a_pin_back() -> None:
    assert VersionState.at(OLDEST).after_address_book(OLDEST, NEWEST, (2, 50)) == PINNED
    assert PINNED.after_address_book(OLDEST, 0, (1, 99)) == PINNED
    assert PINNED.after_address_book(OLDEST, 0, (3, 1)) == VersionState.at(OLDEST)


def test_a_version_never_falls() -> None:
    raised = PINNED.after_address_book(NEWEST, 0, (2, 51))
    assert raised == VersionState.at(NEWEST)
    assert raised.after_address_book(OLDEST, 0, (9, 1)) == raised


def test_the_previous_release_joins_until_the_version_is_raised() -> None:
    members = [Member(1, "a:1", version=__version__)]
    assert admit(members, "token", "a:2", OLD.release, 0, 0, needed=OLDEST).id == 2
    with pytest.raises(ConsensusError, match=f"too old for this cluster, which has version {NEWEST.label}"):
        admit(members, "token", "a:2", OLD.release, 0, 0, needed=NEWEST)


def test_an_earlier_release_is_not_admitted_though_a_node_of_the_previous_one_has_passed_its_request_on() -> None:
    with pytest.raises(ConsensusError, match=f"too old for this cluster, which has version {OLDEST.label}"):
        admit([Member(1, "a:1", version=__version__)], "token", "a:2", "0.1.0", 0, 0, needed=OLDEST)


def test_the_format_of_a_directory_follows_its_pin(tmp_path: Path) -> None:
    directory = DataDirectory.open(tmp_path, node_id=2, cluster_name="c", joined="id")
    file = tmp_path / "cluster" / "node.toml"
    assert directory.version == VersionState.at(OLDEST), "it may have joined a cluster of the previous release"
    for state in (PINNED, VersionState.at(OLDEST), VersionState.at(NEWEST)):
        directory.write_version(state)
        assert directory.version == state
        assert f"format_version = {int(state.pinned)}\n" in file.read_text()
    directory.close()


def test_a_founder_begins_at_the_newest_version_and_stays_there(tmp_path: Path) -> None:
    directory = DataDirectory.open(tmp_path, node_id=1, cluster_name="c")
    directory.write_version(directory.version)
    assert directory.node.founder
    directory.clear_founder()
    assert directory.version == VersionState.at(NEWEST)
    directory.close()


def test_a_directory_that_has_lost_its_version_refuses_older_releases(tmp_path: Path) -> None:
    DataDirectory.open(tmp_path, node_id=1, cluster_name="c").close()
    for file in (tmp_path / "cluster").glob("node.toml*"):
        file.write_text("damaged")
    assert rebuild_identity(tmp_path, "c", 1)
    directory = DataDirectory.take(tmp_path)
    assert directory.version == VersionState(OLDEST, NEWEST)
    directory.close()


def test_the_status_names_each_release() -> None:
    members = [Member(1, "a:1", version=OLD.release), Member(2, "a:2", version=__version__)]
    nodes = [NodeStatus(member, True, member.id == 1, 0, 0, 0.0, 0.0) for member in members]
    status = document("c", "id", 1, nodes, [], 3, [], version=OLDEST)
    assert status["cluster_version"] == OLDEST.label
    assert list(cluster_tables.nodes(status).columns[2].cells) == [OLD.release, __version__]
